----------------------------- MODULE LeaderVote -----------------------------
(* The leader announces its own vote (P12 in docs/internals/protocol.md).     *)
(*                                                                            *)
(* One slot and a fixed set of voters.  Unlike in Members.tla, a leader's     *)
(* proposal and its durable vote are two steps, and it counts the votes in a  *)
(* third.  So a follower can know first that the slot is chosen.              *)
(*                                                                            *)
(* A ballot is counter * 10 + node, and is also the value that its leader     *)
(* proposes if phase 1 finds none.  No message is ever taken back.            *)
EXTENDS Integers, FiniteSets
CONSTANTS
  Nodes,     \* the voters, numbers from 1 to 9
  Ballots,   \* those that may be begun
  Faults     \* rules left out: a subset of the names that `On` is asked for
VARIABLES
  prom,      \* acceptor: what it has promised, 0: nothing
  vote,      \* acceptor: the ballots at which it has durably voted
  prop,      \* ballot: the value that its leader has proposed, 0: none
  announced, \* the ballots whose leader has announced its vote
  counted,   \* the ballots whose leader has counted a quorum of votes
  released   \* node: the value that it has released, 0: none
vars == <<prom, vote, prop, announced, counted, released>>

On(fault) == fault \in Faults
NodeOf(b) == b % 10
Max(S) == CHOOSE x \in S : \A y \in S : y <= x
IsQuorum(Q) == 2 * Cardinality(Q) > Cardinality(Nodes)
IsChosen(b) == IsQuorum({a \in Nodes : b \in vote[a]})

Init ==
  /\ prom = [a \in Nodes |-> 0] /\ vote = [a \in Nodes |-> {}] /\ prop = [b \in Ballots |-> 0]
  /\ announced = {} /\ counted = {} /\ released = [a \in Nodes |-> 0]

\* Phase 1 with the quorum Q, and the proposal that follows from it (P4).
Propose(b, Q) == LET earlier == UNION {vote[a] : a \in Q} IN
  /\ prop[b] = 0 /\ NodeOf(b) \in Q /\ IsQuorum(Q) /\ \A a \in Q : prom[a] < b
  /\ prom' = [a \in Nodes |-> IF a \in Q THEN b ELSE prom[a]]
  /\ prop' = [prop EXCEPT ![b] = IF earlier = {} THEN b ELSE prop[Max(earlier)]]
  /\ UNCHANGED <<vote, announced, counted, released>>

Accept(a, b) ==
  /\ prop[b] # 0 /\ b >= prom[a]
  /\ prom' = [prom EXCEPT ![a] = b] /\ vote' = [vote EXCEPT ![a] = @ \cup {b}]
  /\ UNCHANGED <<prop, announced, counted, released>>

Announce(b) ==
  /\ prop[b] # 0
  /\ b \in vote[NodeOf(b)] \/ On("announces before its write")
  /\ announced' = announced \cup {b}
  /\ UNCHANGED <<prom, vote, prop, counted, released>>

Count(b) ==
  /\ IsChosen(b)
  /\ counted' = counted \cup {b}
  /\ UNCHANGED <<prom, vote, prop, announced, released>>

\* A node releases its newest vote: on the commit position of that ballot (P6), or on its leader's vote (P12).
Release(n, b) ==
  /\ released[n] = 0 /\ vote[n] # {}
  /\ b = Max(vote[n]) \/ On("a vote of another ballot counts")
  /\ \/ b \in counted /\ b = Max(vote[n])
     \/ b \in announced /\ n # NodeOf(b) /\ (IsQuorum({n, NodeOf(b)}) \/ On("any two votes are a quorum"))
  /\ released' = [released EXCEPT ![n] = prop[Max(vote[n])]]
  /\ UNCHANGED <<prom, vote, prop, announced, counted>>

Next == \E b \in Ballots :
  \/ Announce(b) \/ Count(b)
  \/ \E Q \in SUBSET Nodes : Propose(b, Q)
  \/ \E a \in Nodes : Accept(a, b) \/ Release(a, b)
Spec == Init /\ [][Next]_vars

(* ---- what holds ---- *)
ReleasedIsChosen == \A n \in Nodes : released[n] # 0 => \E b \in Ballots : IsChosen(b) /\ prop[b] = released[n]
Agree == \A n, k \in Nodes : released[n] = 0 \/ released[k] = 0 \/ released[n] = released[k]
\* If a quorum would confirm a leader, its read index covers the slot once any node has released it.  The leader's
\* barrier covers a slot that phase 1 has found.
Covers(b) == prop[b] # b \/ b \in counted \/ (b \in announced /\ ~On("the read index omits the vote"))
Confirmed(b) == prop[b] # 0 /\ IsQuorum({a \in Nodes : prom[a] <= b})
ReadSafe == \A b \in Ballots : Confirmed(b) /\ (\E n \in Nodes : released[n] # 0) => Covers(b)
=============================================================================
