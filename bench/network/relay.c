/* Carries IPv4 packets between tun devices, with a delay and a bandwidth limit. It needs no netem in the kernel.
 *
 * Usage: relay DELAY_S BYTES_PER_S FD...
 *
 * The n-th descriptor is the device of the address that ends in n. The last one is the observer's, whose packets pass
 * at once in both directions. Every other device has one inbound link, with a tail-drop queue of one round trip.
 */
#define _GNU_SOURCE
#include <poll.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { DEVICES_MAX = 8, READS_MAX = 256, IP_HEADER_BYTES = 20 };

typedef struct Packet {
    struct Packet *next;
    double due_s;
    ssize_t size;
    uint8_t data[];
} Packet;

typedef struct {
    double free_at_s; /* When the link has sent everything in its queue. */
    Packet *head, *tail;
} Link;

static Link links[DEVICES_MAX];
static struct pollfd devices[DEVICES_MAX];
static int observer;
static double delay_s, bytes_per_s;

static double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void deliver(int to, const uint8_t *data, ssize_t size) {
    if (write(devices[to].fd, data, size) < 0) return; /* TCP resends a lost packet. */
}

static void enqueue(Link *link, const uint8_t *data, ssize_t size) {
    double now = now_s();
    if (link->free_at_s - now > 2 * delay_s) return;
    link->free_at_s = (link->free_at_s > now ? link->free_at_s : now) + size / bytes_per_s;
    Packet *packet = malloc(sizeof *packet + size);
    if (!packet) abort();
    *packet = (Packet){.due_s = link->free_at_s + delay_s, .size = size};
    memcpy(packet->data, data, size);
    *(link->head ? &link->tail->next : &link->head) = packet;
    link->tail = packet;
}

static void receive(int from) {
    static uint8_t data[65536];
    ssize_t size;
    for (int count = 0; count < READS_MAX && (size = read(devices[from].fd, data, sizeof data)) > 0; count++) {
        int to = data[IP_HEADER_BYTES - 1] - 1;
        if (size < IP_HEADER_BYTES || data[0] >> 4 != 4 || to < 0 || to > observer) continue;
        if (from == observer || to == observer) deliver(to, data, size);
        else enqueue(&links[to], data, size);
    }
}

/* Deliver the packets that are due, and return the seconds to sleep. A sleep of 0.1 ms or more saves CPU time. */
static double deliver_due(void) {
    double now = now_s(), sleep_s = 0.5;
    for (int to = 0; to < observer; to++) {
        Packet *packet;
        while ((packet = links[to].head) && packet->due_s <= now) {
            deliver(to, packet->data, packet->size);
            links[to].head = packet->next;
            free(packet);
        }
        if (packet && packet->due_s - now < sleep_s) sleep_s = packet->due_s - now;
    }
    return sleep_s < 1e-4 ? 1e-4 : sleep_s;
}

int main(int argc, char **argv) {
    observer = argc - 4;
    if (observer < 1 || observer >= DEVICES_MAX) return 2;
    delay_s = atof(argv[1]);
    bytes_per_s = atof(argv[2]);
    for (int n = 0; n <= observer; n++) devices[n] = (struct pollfd){.fd = atoi(argv[n + 3]), .events = POLLIN};
    for (;;) {
        ppoll(devices, observer + 1, &(struct timespec){.tv_nsec = deliver_due() * 1e9}, NULL);
        for (int n = 0; n <= observer; n++)
            if (devices[n].revents) receive(n);
    }
}
