// Measures the traffic between two pods, for benches/kubernetes-policies: pod-traffic MODE CLIENT_PID SERVER_PID ADDRESS PORT
//
//   connections, round-trips, bytes   prints how many of them TCP achieves in 50 ms
//   first-packet                      sends a datagram each millisecond, and prints the Unix time at which one arrives
//
// One thread has both sockets, so that the scheduler adds no noise.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { TIMEOUT = 60 };
static const double ROUND_SECONDS = 0.05;
static struct sockaddr_in address = {.sin_family = AF_INET};
static char buffer[65536];

static long check(long result, const char *call) {
    if (result >= 0) return result;
    perror(call);
    exit(1);
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void enter_namespace(const char *pid) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%s/ns/net", pid);
    check(setns(check(open(path, O_RDONLY), path), CLONE_NEWNET), "setns");
}

// The client closes with a reset, because TIME_WAIT would use up its ports.
static int connect_client(int type) {
    int client = socket(AF_INET, type, 0);
    setsockopt(client, SOL_SOCKET, SO_LINGER, &(struct linger){.l_onoff = 1}, sizeof(struct linger));
    check(connect(client, (struct sockaddr *)&address, sizeof address), "connect");
    return client;
}

static long transfer(int sender, int receiver, size_t size) {
    long sent = check(send(sender, buffer, size, MSG_DONTWAIT), "send");
    return check(recv(receiver, buffer, sent, MSG_WAITALL), "recv");
}

static long count_connections(int listener) {
    long count = 0;
    for (double end = now() + ROUND_SECONDS; now() < end; count++) {
        int client = connect_client(SOCK_STREAM);
        int server = check(accept(listener, NULL, NULL), "accept");
        close(client);
        close(server);
    }
    return count;
}

// Sends requests of `size` bytes on one connection. Each gets a response of one byte.
static long count_bytes(int listener, size_t size) {
    int client = connect_client(SOCK_STREAM);
    int server = check(accept(listener, NULL, NULL), "accept");
    long count = 0;
    for (double end = now() + ROUND_SECONDS; now() < end;) {
        count += transfer(client, server, size);
        transfer(server, client, 1);
    }
    close(client);
    return count;
}

static void await_first_packet(int server) {
    int client = connect_client(SOCK_DGRAM);
    do {
        check(send(client, buffer, 1, 0), "send");
    } while (!poll(&(struct pollfd){.fd = server, .events = POLLIN}, 1, 1));
}

int main(int count, char **arguments) {
    if (count != 6 || inet_pton(AF_INET, arguments[4], &address.sin_addr) != 1) {
        fputs("usage: pod-traffic connections|round-trips|bytes|first-packet CLIENT_PID SERVER_PID ADDRESS PORT\n", stderr);
        return 2;
    }
    const char *mode = arguments[1];
    int is_udp = !strcmp(mode, "first-packet");
    address.sin_port = htons(atoi(arguments[5]));
    alarm(TIMEOUT);

    enter_namespace(arguments[3]);
    int server = socket(AF_INET, is_udp ? SOCK_DGRAM : SOCK_STREAM, 0);
    setsockopt(server, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    check(bind(server, (struct sockaddr *)&address, sizeof address), "bind");
    if (!is_udp) check(listen(server, 64), "listen");
    enter_namespace(arguments[2]);

    if (is_udp) {
        await_first_packet(server);
        printf("%.6f\n", now());
    } else if (!strcmp(mode, "connections")) {
        printf("%ld\n", count_connections(server));
    } else {
        printf("%ld\n", count_bytes(server, strcmp(mode, "bytes") ? 1 : sizeof buffer));
    }
    return 0;
}
