// The server in the pods of the test cluster, and its client. It is static, so the image needs nothing else.
//
//   probe                                 sleeps, as the sandbox of a pod
//   probe serve NAME PORT...              responds to TCP and UDP with "NAME CLIENT_ADDRESS"; over TCP, each further byte gets 1 MB
//   probe tcp|udp HOST PORT [FROM_PORT]   prints the response; $SIZE is the size of the datagrams
//   probe load HOST PORT                  receives 1 MB
//
// After a timeout, the client fails without output. $TIMEOUT_MS shortens the timeout to less than a second.
#include <arpa/inet.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MAX_PORTS = 8, MAX_DATAGRAM = 65536, TIMEOUT = 3, LOAD_TIMEOUT = 30 };
static char buffer[1000000];

static void fail(const char *what) {
    perror(what);
    exit(1);
}

// Process 1 of a container has no default action for signals.
static void end(int signal) {
    _exit(signal == SIGALRM);
}

// One socket serves IPv4 and IPv6.
static int open_port(int type, int port) {
    int descriptor = socket(AF_INET6, type, 0), on = 1;
    struct sockaddr_in6 address = {.sin6_family = AF_INET6, .sin6_port = htons(port)};
    setsockopt(descriptor, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (bind(descriptor, (struct sockaddr *)&address, sizeof address)) fail("bind");
    return descriptor;
}

// Writes the response to the buffer, and returns its length.
static int write_response(const char *name, const struct sockaddr_in6 *client) {
    char text[INET6_ADDRSTRLEN];
    inet_ntop(AF_INET6, &client->sin6_addr, text, sizeof text);
    return sprintf(buffer, "%s %s\n", name, strncmp(text, "::ffff:", 7) ? text : text + 7);
}

static void respond_udp(int descriptor, const char *name) {
    struct sockaddr_in6 client;
    socklen_t size = sizeof client;
    int received = recvfrom(descriptor, buffer, MAX_DATAGRAM, 0, (struct sockaddr *)&client, &size);
    int length = write_response(name, &client);
    sendto(descriptor, buffer, received > length ? received : length, 0, (struct sockaddr *)&client, size);
}

static void respond_tcp(int descriptor, const char *name) {
    struct sockaddr_in6 client;
    socklen_t size = sizeof client;
    int connection = accept(descriptor, (struct sockaddr *)&client, &size);
    if (connection >= 0 && !fork()) {
        int length = write_response(name, &client);
        while (write(connection, buffer, length) > 0 && read(connection, buffer, 1) > 0) length = sizeof buffer;
        _exit(0);
    }
    close(connection);
}

static void serve(const char *name, char **ports) {
    struct pollfd sockets[2 * MAX_PORTS];
    int count = 0;
    for (; *ports && count < 2 * MAX_PORTS; ports++) {
        sockets[count] = (struct pollfd){.fd = open_port(SOCK_STREAM, atoi(*ports)), .events = POLLIN};
        listen(sockets[count++].fd, 64);
        sockets[count++] = (struct pollfd){.fd = open_port(SOCK_DGRAM, atoi(*ports)), .events = POLLIN};
    }

    while (poll(sockets, count, -1)) {
        for (int at = 0; at < count; at++) {
            if (sockets[at].revents) (at % 2 ? respond_udp : respond_tcp)(sockets[at].fd, name);
        }
    }
}

static void ask(const char *mode, const char *host, int port, int from_port) {
    int is_udp = !strcmp(mode, "udp"), is_load = !strcmp(mode, "load");
    struct sockaddr_in6 server = {.sin6_family = AF_INET6, .sin6_port = htons(port)};
    char text[64];
    snprintf(text, sizeof text, "%s%s", strchr(host, ':') ? "" : "::ffff:", host);
    if (inet_pton(AF_INET6, text, &server.sin6_addr) != 1) fail("parse the address");

    alarm(is_load ? LOAD_TIMEOUT : TIMEOUT);
    if (getenv("TIMEOUT_MS")) ualarm(1000 * atoi(getenv("TIMEOUT_MS")), 0);
    int descriptor = open_port(is_udp ? SOCK_DGRAM : SOCK_STREAM, from_port);
    if (connect(descriptor, (struct sockaddr *)&server, sizeof server)) fail(host);
    if (is_udp && write(descriptor, buffer, getenv("SIZE") ? atoi(getenv("SIZE")) : 1) < 0) fail(host);
    if (read(descriptor, buffer, MAX_DATAGRAM) < 1) fail(host);
    puts(strtok(buffer, "\n"));

    if (!is_load) return;
    if (write(descriptor, "?", 1) < 1 || recv(descriptor, buffer, sizeof buffer, MSG_WAITALL) < (long)sizeof buffer) fail(host);
}

int main(int count, char **arguments) {
    signal(SIGTERM, end);
    signal(SIGALRM, end);
    signal(SIGCHLD, SIG_IGN);

    while (count < 4) pause();
    if (strcmp(arguments[1], "serve")) {
        ask(arguments[1], arguments[2], atoi(arguments[3]), count > 4 ? atoi(arguments[4]) : 0);
    } else {
        serve(arguments[2], arguments + 3);
    }
    return 0;
}
