------------------------------- MODULE RunOnce -------------------------------
(***************************************************************************)
(* Leaders run batches before they propose them (L3 to L6).                *)
(*                                                                         *)
(* Paxos is a black box here: each slot is chosen once, at any time, as a  *)
(* no-op, a batch without a delta, or a value that any leader has proposed *)
(* there. That allows every log that Members.tla allows, and more.         *)
(*                                                                         *)
(* A state is the sequence of the batches that have produced it. So two    *)
(* runs never have the same result, as if each command had drawn a random  *)
(* number.                                                                 *)
(***************************************************************************)
EXTENDS Naturals, Sequences

CONSTANTS NSlots, Ballots, PartsMax, Faults

Slots == 1..NSlots
Without(rule) == rule \in Faults

\* A batch is named by its first slot and the ballot in which it ran. A batch without a delta has ballot 0.
NoBatch == <<0, 0>>
Open == [kind |-> "open"]
NoOp == [kind |-> "no-op"]
Plain == [kind |-> "plain"]

VARIABLES
    log,       \* the chosen value of each slot, or Open
    proposed,  \* the parts of deltas that leaders have proposed
    leader,    \* for each ballot: its next slot, the state in its overlay, and its last batch
    revealed   \* the states that leaders have stored, and so may show or flush

vars == <<log, proposed, leader, revealed>>

ChosenThrough == CHOOSE n \in 0..NSlots : (\A s \in 1..n : log[s] # Open) /\ (n = NSlots \/ log[n + 1] = Open)

-----------------------------------------------------------------------------
(* A replica. It keeps the parts of a delta in `held` until the last one.  *)

Fresh == [state |-> <<>>, last |-> NoBatch, held |-> <<>>, isSerial |-> TRUE]

Continues(held, value) ==
    /\ value.kind = "part"
    /\ value.number = Len(held)
    /\ held = <<>> \/ value.ballot = held[1].ballot \/ Without("parts have one ballot")

IsBase(base, last) ==
    \/ base = last
    \/ Without("a delta names its base")
    \/ Without("a name has a ballot") /\ base[1] = last[1]

Store(replica, parts) ==
    LET first == parts[1]
        name == <<first.slot, first.ballot>>
        isWhole == Len(parts) = first.count /\ \A n \in 1..Len(parts) : parts[n].ballot = first.ballot
    IN  IF IsBase(first.base, replica.last)
        THEN [state |-> Append(first.before, name), last |-> name, held |-> <<>>,
              isSerial |-> replica.isSerial /\ isWhole /\ first.before = replica.state]
        ELSE [replica EXCEPT !.held = <<>>]

Apply(before, slot, value) ==
    LET replica == IF Continues(before.held, value) THEN before ELSE [before EXCEPT !.held = <<>>]
        parts == Append(replica.held, value)
    IN  CASE value = Plain -> [replica EXCEPT !.state = Append(@, <<slot, 0>>), !.last = <<slot, 0>>]
          [] ~Continues(replica.held, value) -> replica
          [] Len(parts) = value.count \/ Without("a delta waits for all parts") -> Store(replica, parts)
          [] OTHER -> [replica EXCEPT !.held = parts]

RECURSIVE After(_)
After(slot) == IF slot = 0 THEN Fresh ELSE Apply(After(slot - 1), slot, log[slot])

-----------------------------------------------------------------------------
(* The leaders. A deposed one goes on for as long as it likes.             *)

Idle == [next |-> 0, state |-> <<>>, last |-> NoBatch]

Init ==
    /\ log = [s \in Slots |-> Open]
    /\ proposed = {}
    /\ leader = [b \in Ballots |-> Idle]
    /\ revealed = {}

Choose(slot) ==
    /\ log[slot] = Open
    /\ \E value \in {NoOp, Plain} \cup {part \in proposed : part.slot = slot} : log' = [log EXCEPT ![slot] = value]
    /\ UNCHANGED <<proposed, leader, revealed>>

\* A leader begins, or drops its unchosen slots, on a chosen prefix (L4, L5). It never proposes twice in a slot.
Load(b, slot) ==
    /\ slot >= leader[b].next - 1 /\ slot < NSlots
    /\ After(slot).held = <<>>
    /\ leader' = [leader EXCEPT ![b] = [next |-> slot + 1, state |-> After(slot).state, last |-> After(slot).last]]
    /\ UNCHANGED <<log, proposed, revealed>>

Run(b, count) ==
    LET own == leader[b]
        name == <<own.next, b>>
        Part(number) == [kind |-> "part", slot |-> own.next + number, ballot |-> b, number |-> number,
                         count |-> count, base |-> own.last, before |-> own.state]
    IN  /\ own.next > 0 /\ own.next + count - 1 <= NSlots
        /\ proposed' = proposed \cup {Part(number) : number \in 0..count - 1}
        /\ leader' = [leader EXCEPT ![b] = [next |-> own.next + count, state |-> Append(own.state, name), last |-> name]]
        /\ UNCHANGED <<log, revealed>>

\* The leader compares the chosen values with its own. It does not ask whether its delta is void (L5).
Reveal(first) ==
    LET state == Append(first.before, <<first.slot, first.ballot>>)
        lastSlot == IF Without("a leader waits for its last part") THEN first.slot ELSE first.slot + first.count - 1
        IsOfState(part) == \E n \in 1..Len(state) : state[n] = <<part.slot - part.number, part.ballot>>
        own == {part \in proposed : part.ballot = first.ballot /\ part.slot <= lastSlot /\ IsOfState(part)}
    IN  /\ first.number = 0
        /\ lastSlot <= ChosenThrough
        /\ Without("a leader compares the chosen values") \/ \A part \in own : log[part.slot] = part
        /\ revealed' = {state}  \* the invariant holds for each state alone, so the model keeps only one
        /\ UNCHANGED <<log, proposed, leader>>

Next ==
    \/ ChosenThrough < NSlots /\ Choose(ChosenThrough + 1)  \* only the chosen prefix has any effect (P7)
    \/ \E b \in Ballots, slot \in 0..ChosenThrough : Load(b, slot)
    \/ \E b \in Ballots, count \in 1..PartsMax : Run(b, count)
    \/ \E first \in proposed : Reveal(first)

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------

\* Each delta that takes effect is one whole run, which started from the state before it.
Serial == After(ChosenThrough).isSerial

\* The log never contradicts what a client has seen.
RevealedIsChosen ==
    LET state == After(ChosenThrough).state
    IN  \A seen \in revealed : Len(seen) <= Len(state) /\ seen = SubSeq(state, 1, Len(seen))

=============================================================================
