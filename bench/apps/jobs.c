/* The client of bench/apps: each client does one job after another. In C, because it shares the cores with the
   servers.

       jobs FILE CLIENTS CONNECTIONS KEYS PORT...

   Clients take the connections in turn, and connections the ports of 127.0.0.1.

   A job is a list of steps. A step is a request that is sent at once, and the replies that it waits for. FILE has for
   each step the number of replies, the request, and the expected beginning of each reply. A number ends with a newline,
   and a text is its length followed by its bytes. These marks in a request are overwritten with digits:

       @K@@@@@@@@@@    a random number below KEYS, the same throughout the job
       @R@@@@@@@@@@    a random number below KEYS, drawn for each mark
       @U@@@@@@@@@@    a number that no other job of this process has
       @T@@@@@@@@@@@   the time at which the job began, in ms

   Each line of standard input is SECONDS RATE SEED. With a RATE of 0, the clients start at random times, and each
   begins its next job when the last is done. Otherwise RATE jobs a second become due at random times (a Poisson
   process), whatever the server does. A job that finds no idle client waits, and its latency counts from when it was
   due. The same SEED gives the same times.

   The answer is a line with the jobs done, the seconds that took and, with a RATE, the latency of each job in ms. An
   unexpected reply ends the program with 1. JOBS_AUTH in the environment is the arguments of AUTH.

   With JOBS_SECOND_STEP_SHARE in the environment, a job is a single step: the second with that probability, and
   otherwise the first. Only the latencies of the first are printed. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <math.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

enum { STEPS_MAX = 16, REPLIES_MAX = 64, BUFFER_BYTES = 1 << 15, EVENTS_MAX = 256, SILENCE_SECONDS_MAX = 20 };
static const double START_SHARE = 0.01; /* of a run, over which the starts of the clients are spread on average */

struct text {
    int size;
    char *bytes;
};

struct step {
    int reply_count, waits_for_replica;
    struct text request, replies[REPLIES_MAX];
};

struct client {
    struct connection *connection;
    struct client *next; /* whose replies follow on that connection */
    int step, replies_seen;
    long long key, unique, began_ms;
    double due;
};

struct connection {
    int socket, input_size;
    struct client *first, *last; /* of the clients that wait for replies */
    char input[BUFFER_BYTES];
};

static struct step steps[STEPS_MAX];
static int step_count, first_port, timer;
static int steps_waiting_for_replica; /* that are under way */
static long long key_count, jobs_begun;
static double second_step_share;

static void fail(const char *message) {
    fprintf(stderr, "%s\n", message);
    exit(1);
}

static double seconds_of(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static int read_number(FILE *file, int *number) { return fscanf(file, "%d", number) == 1 && fgetc(file) == '\n'; }

static struct text read_text(FILE *file) {
    struct text text;
    if (!read_number(file, &text.size) || text.size < 1 || text.size > BUFFER_BYTES) fail("a text has a bad length");
    text.bytes = malloc(text.size);
    if (!text.bytes || fread(text.bytes, text.size, 1, file) != 1) fail("a text is cut short");
    return text;
}

static void read_steps(const char *path) {
    FILE *file = fopen(path, "rb");
    if (!file) fail("cannot open the file of steps");
    for (int replies; read_number(file, &replies); step_count++) {
        if (step_count == STEPS_MAX || replies < 1 || replies > REPLIES_MAX) fail("too many steps or replies");
        struct step *step = &steps[step_count];
        step->reply_count = replies;
        step->request = read_text(file);
        step->waits_for_replica = memmem(step->request.bytes, step->request.size, "WAITAOF", 7) != NULL;
        for (int i = 0; i < replies; i++) step->replies[i] = read_text(file);
    }
    if (!step_count) fail("there are no steps");
    fclose(file);
}

static void put_digits(char *at, int count, long long number) {
    for (; count--; number /= 10) at[count] = '0' + number % 10;
}

static void send_step(struct client *client) {
    static char request[BUFFER_BYTES + 16]; /* with room for a mark that is cut short */
    if (client->step == 0) {
        client->key = random() % key_count;
        client->unique = jobs_begun++;
        client->began_ms = seconds_of(CLOCK_REALTIME) * 1000;
        if (second_step_share) client->step = random() < second_step_share * RAND_MAX;
    }
    const struct text *form = &steps[client->step].request;
    steps_waiting_for_replica += steps[client->step].waits_for_replica;
    memcpy(request, form->bytes, form->size);
    for (char *at = request; (at = memchr(at, '@', request + form->size - at)); at++) {
        if (at[1] == 'K') put_digits(at, 12, client->key);
        else if (at[1] == 'R') put_digits(at, 12, random() % key_count);
        else if (at[1] == 'U') put_digits(at, 12, client->unique);
        else if (at[1] == 'T') put_digits(at, 13, client->began_ms);
    }
    client->replies_seen = 0;
    struct connection *connection = client->connection;
    *(connection->first ? &connection->last->next : &connection->first) = client;
    connection->last = client;
    client->next = NULL;
    if (write(connection->socket, request, form->size) != form->size) fail("cannot send a request");
}

/* Returns the end of the RESP2 reply that begins at `at`, or NULL if it has not arrived whole. */
static char *end_of_reply(char *at, char *end) {
    for (long values = 1; values; values--) {
        char *newline = memchr(at, '\n', end - at), kind;
        if (!newline) return NULL;
        kind = *at;
        if (kind == '-') {
            fprintf(stderr, "error reply: %.*s\n", (int)(newline - at - 1), at);
            exit(1);
        }
        long length = kind == '$' || kind == '*' ? atol(at + 1) : -1;
        at = newline + 1;
        if (kind == '*' && length > 0) values += length;
        if (kind == '$' && length >= 0) {
            if (end - at < length + 2) return NULL;
            at += length + 2;
        }
    }
    return at;
}

static void receive(struct connection *connection) {
    int room = BUFFER_BYTES - connection->input_size;
    ssize_t count = read(connection->socket, connection->input + connection->input_size, room);
    if (count <= 0) fail("the server closed a connection, or a reply is too long");
    connection->input_size += count;
}

/* Checks the replies that have arrived for the first client of a connection. Returns it if its step has all. */
static struct client *answered_client(struct connection *connection) {
    struct client *client = connection->first;
    if (!client) return NULL;
    const struct step *step = &steps[client->step];
    char *at = connection->input, *end = at + connection->input_size;
    for (char *next; client->replies_seen < step->reply_count && (next = end_of_reply(at, end)); at = next) {
        const struct text *expected = &step->replies[client->replies_seen++];
        if (next - at < expected->size || memcmp(at, expected->bytes, expected->size)) {
            fprintf(stderr, "unexpected reply in step %d: %.*s\n", client->step + 1, (int)(next - at), at);
            exit(1);
        }
    }
    connection->input_size = end - at;
    memmove(connection->input, at, connection->input_size);
    if (client->replies_seen < step->reply_count) return NULL;
    connection->first = client->next;
    steps_waiting_for_replica -= step->waits_for_replica;
    return client;
}

static int connected(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int connection = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
    if (connect(connection, (struct sockaddr *)&address, sizeof address)) fail("cannot connect");
    setsockopt(connection, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
    return connection;
}

static void authenticate(int connection, const char *credentials) {
    char reply[5];
    dprintf(connection, "AUTH %s\r\n", credentials);
    if (recv(connection, reply, sizeof reply, MSG_WAITALL) != sizeof reply || reply[0] != '+') fail("AUTH is refused");
}

/* A replica of Redis answers the primary's request for its offset before it syncs, and reports the sync only with the
   next request, or within a second. Clients that all wait in WAITAOF cause no next request, so the run would measure
   that timer. A WAIT that cannot be satisfied makes the primary ask again. */
static void make_primary_ask_replicas(void) {
    static const char request[] = "WAIT 99 0\r\n";
    int connection = connected(first_port);
    if (write(connection, request, sizeof request - 1) < 0) fail("cannot send a request");
    close(connection);
}

/* Returns how many events have come; one at least. */
static int wait_for_replies(int poller, struct epoll_event *events) {
    int count, timeout_ms = steps_waiting_for_replica ? 1 : 1000;
    for (int silence_ms = 0; (count = epoll_wait(poller, events, EVENTS_MAX, timeout_ms)) <= 0;) {
        if ((silence_ms += timeout_ms) >= SILENCE_SECONDS_MAX * 1000) fail("the server does not answer");
        if (steps_waiting_for_replica) make_primary_ask_replicas();
    }
    return count;
}

static double random_interval(double rate) { return -log(1 - drand48()) / rate; }

static void set_timer(double at) {
    struct itimerspec when = {.it_value = {.tv_sec = at, .tv_nsec = (at - floor(at)) * 1e9}};
    if (timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL)) fail("cannot set the timer");
}

static void work(int poller, struct client *clients, int client_count, double seconds, double rate) {
    struct epoll_event events[EVENTS_MAX];
    struct client *idle[client_count]; /* a ring, so that jobs use all connections in turn */
    long long taken = 0, returned = 0, done = 0;
    for (; returned < client_count; returned++) idle[returned] = &clients[returned];
    char *latencies;
    size_t latencies_size;
    FILE *record = open_memstream(&latencies, &latencies_size);
    if (!record) fail("out of memory");
    double began = seconds_of(CLOCK_MONOTONIC), end = began + seconds, due = began, timer_at = 0;
    for (;;) {
        while (due < end && taken < returned && due <= seconds_of(CLOCK_MONOTONIC)) {
            struct client *client = idle[taken++ % client_count];
            client->due = due;
            send_step(client);
            if (rate) due += random_interval(rate);
            else due = taken < client_count ? due + random_interval(client_count / (START_SHARE * seconds)) : end;
        }
        int all_idle = returned - taken == client_count;
        if (all_idle && due >= end) break;
        if (due < end && taken < returned && due != timer_at) set_timer(timer_at = due);
        int count = all_idle ? epoll_wait(poller, events, EVENTS_MAX, 1000) : wait_for_replies(poller, events);
        for (int i = 0; i < count; i++) {
            if (!events[i].data.ptr) continue; /* the timer */
            receive(events[i].data.ptr);
            for (struct client *client; (client = answered_client(events[i].data.ptr));) {
                int is_timed = rate && !(second_step_share && client->step);
                client->step = second_step_share ? 0 : (client->step + 1) % step_count;
                done += client->step == 0;
                double now = seconds_of(CLOCK_MONOTONIC);
                if (client->step == 0 && is_timed) fprintf(record, " %.3f", 1000 * (now - client->due));
                if (client->step == 0 && (rate || now > end)) idle[returned++ % client_count] = client;
                else send_step(client);
            }
        }
    }
    if (fclose(record)) fail("out of memory");
    printf("%lld %.6f%s\n", done, seconds_of(CLOCK_MONOTONIC) - began, latencies);
    fflush(stdout);
    free(latencies);
}

int main(int argc, char **argv) {
    if (argc < 6) fail("usage: jobs FILE CLIENTS CONNECTIONS KEYS PORT...");
    read_steps(argv[1]);
    if (getenv("JOBS_SECOND_STEP_SHARE")) second_step_share = atof(getenv("JOBS_SECOND_STEP_SHARE"));
    if (second_step_share && step_count != 2) fail("a share needs two steps");
    int client_count = atoi(argv[2]), connection_count = atoi(argv[3]), poller = epoll_create1(0);
    key_count = atoll(argv[4]);
    first_port = atoi(argv[5]);
    if (client_count < 1 || connection_count < 1 || key_count < 1) fail("the counts must be positive");
    struct client *clients = calloc(client_count, sizeof *clients);
    struct connection *connections = calloc(connection_count, sizeof *connections);
    if (!clients || !connections) fail("out of memory");
    for (int i = 0; i < connection_count; i++) {
        struct connection *connection = &connections[i];
        connection->socket = connected(atoi(argv[5 + i % (argc - 5)]));
        if (getenv("JOBS_AUTH")) authenticate(connection->socket, getenv("JOBS_AUTH"));
        epoll_ctl(poller, EPOLL_CTL_ADD, connection->socket, &(struct epoll_event){EPOLLIN, {.ptr = connection}});
    }
    for (int i = 0; i < client_count; i++) clients[i].connection = &connections[i % connection_count];
    timer = timerfd_create(CLOCK_MONOTONIC, 0);
    epoll_ctl(poller, EPOLL_CTL_ADD, timer, &(struct epoll_event){EPOLLIN | EPOLLET, {.ptr = NULL}});
    long seed;
    for (double seconds, rate; scanf("%lf %lf %ld", &seconds, &rate, &seed) == 3;) {
        srand48(seed);
        work(poller, clients, client_count, seconds, rate);
    }
    return 0;
}
