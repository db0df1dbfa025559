/* Moves bytes between sockets and HTTP/2 streams, with libnghttp2 and without any Python object.
 *
 * Normally the event loop's thread does all the work: it calls `engine_poll` when the epoll set is readable, and
 * `stream_write` sends at once. When the loop has not polled for a tick although a socket is ready, a standby thread
 * does the same work in its place, without the GIL. So a node whose loop is blocked still answers keepalive pings and
 * the probe of replication/busy_peers, and finishes sending what it has begun. That thread also counts the timeouts.
 *
 * Nothing here calls back. A change that the loop must see is recorded in the stream's `news`, and its connection is
 * queued for `engine_next_news`. Outside `engine_poll`, that also signals `wake_descriptor`.
 *
 * Guarantees: no function blocks, except on the lock, which is held for at most SLICE_BYTES per socket and direction.
 * Unread input is bounded by the flow-control windows, and unsent output by one message per stream. Streams per
 * connection and their headers are bounded. A connection fails if its peer leaves a ping unanswered.
 * Leaves to the caller: calling from one thread only; closing failed connections; and freeing a stream once it has
 * claimed it. Functions named `engine_`, `connection_` and `stream_` take the lock; all others need it held.
 * Reference: RFC 9113; gRPC over HTTP/2.
 */

#include <errno.h>
#include <netinet/tcp.h>
#include <nghttp2/nghttp2.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "tls.h"

enum {
    /* The standby thread takes over within two ticks, before peers probe a silent node: 170 ms by default. */
    TICK_MS = 50,
    EVENTS_MAX = 32,
    /* For one system call. */
    CHUNK_BYTES = 256 * 1024,
    /* For one socket in one direction, before the others and the event loop have their turn: about a millisecond. */
    SLICE_BYTES = 1024 * 1024,
    /* A connection carries one call at a time, and the two of a probe. */
    STREAMS_MAX = 16,
    /* gRPC's message prefix: a compression flag and a four-byte length. */
    PREFIX_BYTES = 5,
    /* gRPC's default limit of metadata. replication/busy_peers exceeds it on purpose. */
    HEADER_BYTES_MAX = 16 * 1024,
};

/* The bits of `news`. All but NEWS_INPUT and NEWS_ROOM are reported once. */
enum { NEWS_HEADERS = 1, NEWS_INPUT = 2, NEWS_ROOM = 4, NEWS_INPUT_ENDED = 8, NEWS_CLOSED = 16 };

typedef struct {
    char *bytes;
    size_t start, end, room;
} Buffer;

typedef struct Stream {
    struct Stream *next;
    struct Connection *connection; /* NULL once the loop has seen NEWS_CLOSED. */
    int32_t id;
    int news;
    uint32_t error_code;
    bool is_claimed, has_headers, is_input_ended, is_closed;
    Buffer headers; /* Names and values of headers and trailers, each followed by a zero byte. */
    size_t header_bytes;
    Buffer input;
    /* The message that is being sent. Its memory belongs to the caller. */
    unsigned char prefix[PREFIX_BYTES];
    const char *message;
    size_t message_size, sent;
    bool wants_room, is_output_ended;
    const nghttp2_nv *trailers; /* Likewise. */
    size_t trailer_count;
} Stream;

typedef struct Connection {
    struct Connection *next, *next_with_news;
    struct Engine *engine;
    void *owner;
    int descriptor;
    SSL *ssl;
    char *host; /* The one that was dialed; NULL on a server. */
    nghttp2_session *session;
    Stream *streams;
    Buffer output;
    int keepalive_ticks, silent_ticks;
    bool is_handshaking, has_settings, waits_for_room, is_unwritable, has_news;
    const char *problem, *tls_problem; /* Constant texts. The connection has failed if `problem` is set. */
} Connection;

typedef struct Engine {
    pthread_mutex_t lock;
    int epoll_descriptor, wake_descriptor;
    nghttp2_session_callbacks *callbacks;
    nghttp2_option *option;
    Connection *connections, *with_news;
    unsigned long polls;
    bool is_stopped;
    char received[CHUNK_BYTES];
} Engine;

static const char CLOSED_BY_PEER[] = "the connection was closed or reset";
static const char OUT_OF_MEMORY[] = "out of memory";

/* -- buffers */

static size_t size_of(const Buffer *buffer) { return buffer->end - buffer->start; }

static bool append(Buffer *buffer, const void *bytes, size_t size) {
    if (size == 0) return true;
    if (buffer->end + size > buffer->room && buffer->start >= size_of(buffer) && buffer->start) {
        memcpy(buffer->bytes, buffer->bytes + buffer->start, size_of(buffer));
        buffer->end -= buffer->start;
        buffer->start = 0;
    }
    if (buffer->end + size > buffer->room) {
        size_t room = 2 * (buffer->end + size);
        char *grown = realloc(buffer->bytes, room);
        if (grown == NULL) return false;
        buffer->bytes = grown;
        buffer->room = room;
    }
    memcpy(buffer->bytes + buffer->end, bytes, size);
    buffer->end += size;
    return true;
}

static void consume(Buffer *buffer, size_t size) {
    buffer->start += size;
    if (buffer->start < buffer->end) return;
    buffer->start = buffer->end = 0;
    /* Only a backlog makes a buffer grow this far. */
    if (buffer->room > 4 * SLICE_BYTES) {
        free(buffer->bytes);
        *buffer = (Buffer){0};
    }
}

/* -- news */

static void queue_news(Connection *connection) {
    if (connection->has_news) return;
    Connection **last = &connection->engine->with_news;
    while (*last != NULL) last = &(*last)->next_with_news;
    *last = connection;
    connection->next_with_news = NULL;
    connection->has_news = true;
}

static void report(Stream *stream, int news) {
    stream->news |= news;
    queue_news(stream->connection);
}

static void unlock_and_wake(Engine *engine) {
    if (engine->with_news != NULL) eventfd_write(engine->wake_descriptor, 1);
    pthread_mutex_unlock(&engine->lock);
}

static void fail(Connection *connection, const char *problem) {
    if (connection->problem != NULL) return;
    connection->problem = problem;
    epoll_ctl(connection->engine->epoll_descriptor, EPOLL_CTL_DEL, connection->descriptor, NULL);
    queue_news(connection);
}

/* -- streams */

static Stream *find_stream(Connection *connection, int32_t id) {
    Stream *stream = connection->streams;
    while (stream != NULL && stream->id != id) stream = stream->next;
    return stream;
}

static Stream *add_stream(Connection *connection, int32_t id) {
    Stream *stream = calloc(1, sizeof *stream);
    if (stream == NULL) return NULL;
    stream->id = id;
    stream->connection = connection;
    stream->next = connection->streams;
    return connection->streams = stream;
}

static void detach(Stream *stream) {
    Connection *connection = stream->connection;
    Stream **place = &connection->streams;
    while (*place != stream) place = &(*place)->next;
    *place = stream->next;
    stream->connection = NULL;
    nghttp2_session_consume_connection(connection->session, size_of(&stream->input));
}

/* Needs no lock: nothing else refers to a detached stream. */
static void free_stream(Stream *stream) {
    free(stream->headers.bytes);
    free(stream->input.bytes);
    free(stream);
}

/* -- callbacks of libnghttp2 */

static ssize_t next_bytes(
    nghttp2_session *session, int32_t id, uint8_t *into, size_t room, uint32_t *flags, nghttp2_data_source *source,
    void *user
) {
    Stream *stream = find_stream(user, id);
    size_t given = 0;
    if (stream == NULL) return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
    if (stream->message != NULL) {
        while (stream->sent < PREFIX_BYTES && given < room) into[given++] = stream->prefix[stream->sent++];
        if (stream->sent < PREFIX_BYTES) return given;
        size_t done = stream->sent - PREFIX_BYTES, size = stream->message_size - done;
        if (size > room - given) size = room - given;
        memcpy(into + given, stream->message + done, size);
        stream->sent += size;
        given += size;
        if (done + size < stream->message_size) return given;
        stream->message = NULL;
        if (stream->wants_room) report(stream, NEWS_ROOM);
        stream->wants_room = false;
    }
    if (!stream->is_output_ended) return given ? (ssize_t)given : NGHTTP2_ERR_DEFERRED;
    *flags |= NGHTTP2_DATA_FLAG_EOF;
    if (stream->trailer_count) {
        *flags |= NGHTTP2_DATA_FLAG_NO_END_STREAM;
        if (nghttp2_submit_trailer(session, id, stream->trailers, stream->trailer_count)) {
            return NGHTTP2_ERR_CALLBACK_FAILURE;
        }
    }
    return given;
}

static const nghttp2_data_provider PROVIDER = {.read_callback = next_bytes};

static int on_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *user) {
    if (frame->hd.type != NGHTTP2_HEADERS || frame->headers.cat != NGHTTP2_HCAT_REQUEST) return 0;
    return add_stream(user, frame->hd.stream_id) ? 0 : NGHTTP2_ERR_CALLBACK_FAILURE;
}

static int on_header(
    nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name, size_t name_size, const uint8_t *value,
    size_t value_size, uint8_t flags, void *user
) {
    Stream *stream = find_stream(user, frame->hd.stream_id);
    /* The size of a header list as RFC 9113 defines it. libnghttp2 ends both texts with a zero byte. */
    if (stream == NULL || (stream->header_bytes += name_size + value_size + 32) > HEADER_BYTES_MAX) return 0;
    bool is_kept = append(&stream->headers, name, name_size + 1) && append(&stream->headers, value, value_size + 1);
    return is_kept ? 0 : NGHTTP2_ERR_CALLBACK_FAILURE;
}

static int on_data(nghttp2_session *session, uint8_t flags, int32_t id, const uint8_t *bytes, size_t size, void *user) {
    Stream *stream = find_stream(user, id);
    if (stream == NULL || !stream->has_headers) return nghttp2_session_consume(session, id, size);
    if (!append(&stream->input, bytes, size)) return NGHTTP2_ERR_CALLBACK_FAILURE;
    report(stream, NEWS_INPUT);
    return 0;
}

#define FIELD(name, value) {(uint8_t *)name, (uint8_t *)value, sizeof name - 1, sizeof value - 1, NGHTTP2_NV_FLAG_NONE}

/* End a call with RESOURCE_EXHAUSTED, as gRPC's core does. The event loop never sees it. */
static int refuse_long_headers(nghttp2_session *session, int32_t id) {
    static const nghttp2_nv fields[] = {
        FIELD(":status", "200"),
        FIELD("content-type", "application/grpc"),
        FIELD("grpc-status", "8"),
        FIELD("grpc-message", "the metadata is too long"),
    };
    return nghttp2_submit_response(session, id, fields, sizeof fields / sizeof *fields, NULL);
}

static int on_frame(nghttp2_session *session, const nghttp2_frame *frame, void *user) {
    Connection *connection = user;
    if (frame->hd.type == NGHTTP2_SETTINGS) connection->has_settings = true;
    if (frame->hd.type != NGHTTP2_DATA && frame->hd.type != NGHTTP2_HEADERS) return 0;
    Stream *stream = find_stream(connection, frame->hd.stream_id);
    if (stream == NULL) return 0;
    if (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) stream->is_input_ended = true;
    if (frame->hd.type == NGHTTP2_HEADERS && frame->headers.cat != NGHTTP2_HCAT_HEADERS) {
        if (!stream->is_claimed && stream->header_bytes > HEADER_BYTES_MAX) {
            return refuse_long_headers(session, stream->id);
        }
        stream->has_headers = true;
        report(stream, NEWS_HEADERS);
    }
    if (stream->has_headers && stream->is_input_ended) report(stream, NEWS_INPUT_ENDED);
    return 0;
}

/* After a call's status, reset the stream if the client is still sending, as gRPC requires. */
static int on_sent(nghttp2_session *session, const nghttp2_frame *frame, void *user) {
    if (frame->hd.type != NGHTTP2_HEADERS || !(frame->hd.flags & NGHTTP2_FLAG_END_STREAM)) return 0;
    Stream *stream = find_stream(user, frame->hd.stream_id);
    if (stream == NULL || stream->is_input_ended) return 0;
    return nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, stream->id, NGHTTP2_NO_ERROR);
}

static int on_close(nghttp2_session *session, int32_t id, uint32_t error_code, void *user) {
    Stream *stream = find_stream(user, id);
    if (stream != NULL && stream->is_claimed) {
        stream->is_closed = true;
        stream->error_code = error_code;
        report(stream, NEWS_CLOSED);
    } else if (stream != NULL) {
        detach(stream);
        free_stream(stream);
    }
    return 0;
}

/* -- sockets */

static void wait_for_room(Connection *connection, bool waits) {
    if (waits == connection->waits_for_room) return;
    connection->waits_for_room = waits;
    struct epoll_event event = {.events = EPOLLIN | (waits ? EPOLLOUT : 0), .data.ptr = connection};
    epoll_ctl(connection->engine->epoll_descriptor, EPOLL_CTL_MOD, connection->descriptor, &event);
}

static bool tls_must_wait(SSL *ssl, int result) {
    int error = SSL_get_error(ssl, result);
    return error == SSL_ERROR_WANT_READ || error == SSL_ERROR_WANT_WRITE;
}

static void fail_in_tls(Connection *connection) {
    connection->tls_problem = tls_problem(connection->ssl);
    fail(connection, connection->tls_problem ? "TLS failed" : CLOSED_BY_PEER);
}

/* Write the output buffer; return false if the socket does not take all of it. */
static bool transmit(Connection *connection) {
    Buffer *output = &connection->output;
    while (size_of(output)) {
        const char *bytes = output->bytes + output->start;
        ssize_t size;
        bool must_wait;
        if (connection->ssl != NULL) {
            ERR_clear_error();
            size = SSL_write(connection->ssl, bytes, size_of(output));
            must_wait = size <= 0 && tls_must_wait(connection->ssl, size);
        } else {
            size = send(connection->descriptor, bytes, size_of(output), MSG_NOSIGNAL);
            must_wait = size < 0 && (errno == EAGAIN || errno == EINTR);
        }
        if (size <= 0 && !must_wait) {
            /* Leave the failure to `receive`: what the peer sent last may say why, and the end of input follows it. */
            ERR_clear_error();
            connection->is_unwritable = true;
            shutdown(connection->descriptor, SHUT_RDWR);
        }
        if (size <= 0) return false;
        consume(output, size);
    }
    return true;
}

static void flush(Connection *connection) {
    nghttp2_session *session = connection->session;
    if (connection->problem != NULL || connection->is_handshaking || connection->is_unwritable) return;
    bool has_more = true;
    for (int chunks = 0; has_more && chunks < SLICE_BYTES / CHUNK_BYTES; chunks++) {
        while (has_more && size_of(&connection->output) < CHUNK_BYTES) {
            const uint8_t *bytes;
            ssize_t size = nghttp2_session_mem_send(session, &bytes);
            if (size < 0 || !append(&connection->output, bytes, size)) {
                fail(connection, OUT_OF_MEMORY);
                return;
            }
            has_more = size > 0;
        }
        if (!transmit(connection)) {
            has_more = true;
            break;
        }
    }
    wait_for_room(connection, has_more && !connection->is_unwritable);
    /* After a GOAWAY in either direction, once no stream is left. */
    if (!has_more && !nghttp2_session_want_read(session) && !nghttp2_session_want_write(session)) {
        fail(connection, CLOSED_BY_PEER);
    }
}

static void receive(Connection *connection) {
    char *bytes = connection->engine->received;
    SSL *ssl = connection->ssl;
    size_t total = 0;
    bool has_more = true;
    while (has_more) {
        ssize_t size;
        if (ssl != NULL) {
            ERR_clear_error();
            size = SSL_read(ssl, bytes, CHUNK_BYTES);
            if (size <= 0 && !tls_must_wait(ssl, size)) fail_in_tls(connection);
        } else {
            size = recv(connection->descriptor, bytes, CHUNK_BYTES, 0);
            if (size == 0 || (size < 0 && errno != EAGAIN && errno != EINTR)) fail(connection, CLOSED_BY_PEER);
        }
        if (size <= 0) return;
        if (nghttp2_session_mem_recv(connection->session, (const uint8_t *)bytes, size) < 0) {
            fail(connection, "the other side does not speak HTTP/2");
            return;
        }
        if (connection->has_settings) connection->silent_ticks = 0;
        total += size;
        if (ssl == NULL) {
            has_more = size == CHUNK_BYTES && total < SLICE_BYTES;
        } else if (total < SLICE_BYTES) {
            has_more = size == SSL3_RT_MAX_PLAIN_LENGTH || SSL_has_pending(ssl);
        } else {
            /* epoll does not see what OpenSSL has read ahead, so take that, but let it read ahead no further. */
            SSL_set_read_ahead(ssl, 0);
            has_more = SSL_has_pending(ssl);
        }
    }
}

static void shake_hands(Connection *connection) {
    ERR_clear_error();
    int result = SSL_do_handshake(connection->ssl);
    if (result == 1) {
        connection->is_handshaking = false;
    } else if (tls_must_wait(connection->ssl, result)) {
        wait_for_room(connection, SSL_want_write(connection->ssl));
    } else {
        fail_in_tls(connection);
    }
}

/* Serve the sockets that are ready; return whether there were any. */
static bool serve(Engine *engine) {
    struct epoll_event events[EVENTS_MAX];
    int count = epoll_wait(engine->epoll_descriptor, events, EVENTS_MAX, 0);
    bool has_shaken_hands = false;
    for (int place = 0; place < count; place++) {
        Connection *connection = events[place].data.ptr;
        if (connection->is_handshaking) {
            /* A signature takes up to a few milliseconds, so one at a time. */
            if (has_shaken_hands) continue;
            has_shaken_hands = true;
            shake_hands(connection);
            if (connection->is_handshaking) continue;
        }
        receive(connection);
        if (connection->ssl != NULL) SSL_set_read_ahead(connection->ssl, 1);
        flush(connection);
    }
    return count > 0;
}

/* -- the standby thread */

/* Ticks are counted, not taken from the clock, so that a process that was suspended does not blame its peers. */
static void tick(Connection *connection) {
    int silent = ++connection->silent_ticks;
    if (!connection->has_settings && silent > connection->keepalive_ticks && connection->host == NULL) {
        fail(connection, "no handshake within the time");
    } else if (connection->has_settings && silent > 2 * connection->keepalive_ticks) {
        fail(connection, "a keepalive ping was not answered");
    } else if (connection->has_settings && silent == connection->keepalive_ticks) {
        nghttp2_submit_ping(connection->session, NGHTTP2_FLAG_NONE, NULL);
        flush(connection);
    }
}

static long long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

static void free_engine(Engine *engine) {
    if (engine->epoll_descriptor >= 0) close(engine->epoll_descriptor);
    if (engine->wake_descriptor >= 0) close(engine->wake_descriptor);
    nghttp2_session_callbacks_del(engine->callbacks);
    nghttp2_option_del(engine->option);
    free(engine);
}

static void *stand_by(void *argument) {
    Engine *engine = argument;
    struct pollfd sockets = {.fd = engine->epoll_descriptor, .events = POLLIN};
    unsigned long polls = 0;
    long long tick_ms = now_ms() + TICK_MS;
    bool is_serving = false;
    for (;;) {
        /* Watch the sockets only while the loop is blocked. Otherwise every message would wake two threads. */
        long long wait_ms = tick_ms - now_ms();
        poll(&sockets, is_serving ? 1 : 0, wait_ms > 0 ? wait_ms : 0);
        pthread_mutex_lock(&engine->lock);
        if (engine->is_stopped) break;
        is_serving = polls == engine->polls && (serve(engine) || is_serving);
        polls = engine->polls;
        if (now_ms() >= tick_ms) {
            tick_ms = now_ms() + TICK_MS;
            for (Connection *connection = engine->connections; connection; connection = connection->next) {
                tick(connection);
            }
        }
        unlock_and_wake(engine);
    }
    pthread_mutex_unlock(&engine->lock);
    free_engine(engine);
    return NULL;
}

/* -- the engine, for the event loop's thread */

/* Return a new engine, or NULL with errno set. */
static Engine *engine_start(void) {
    Engine *engine = calloc(1, sizeof *engine);
    if (engine == NULL) return NULL;
    pthread_mutex_init(&engine->lock, NULL);
    engine->epoll_descriptor = epoll_create1(EPOLL_CLOEXEC);
    engine->wake_descriptor = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    int error = engine->epoll_descriptor < 0 || engine->wake_descriptor < 0 ? errno : 0;
    if (!error && (nghttp2_session_callbacks_new(&engine->callbacks) || nghttp2_option_new(&engine->option))) {
        error = ENOMEM;
    }
    if (!error) {
        nghttp2_session_callbacks_set_on_begin_headers_callback(engine->callbacks, on_begin_headers);
        nghttp2_session_callbacks_set_on_header_callback(engine->callbacks, on_header);
        nghttp2_session_callbacks_set_on_data_chunk_recv_callback(engine->callbacks, on_data);
        nghttp2_session_callbacks_set_on_frame_recv_callback(engine->callbacks, on_frame);
        nghttp2_session_callbacks_set_on_frame_send_callback(engine->callbacks, on_sent);
        nghttp2_session_callbacks_set_on_stream_close_callback(engine->callbacks, on_close);
        /* A window reopens when the loop has taken the bytes, not when they arrive. */
        nghttp2_option_set_no_auto_window_update(engine->option, 1);
        nghttp2_option_set_no_closed_streams(engine->option, 1);
        /* The thread inherits this mask, so that signals go to the threads that expect them. */
        sigset_t all, before;
        pthread_t thread;
        sigfillset(&all);
        pthread_sigmask(SIG_SETMASK, &all, &before);
        error = pthread_create(&thread, NULL, stand_by, engine);
        pthread_sigmask(SIG_SETMASK, &before, NULL);
        if (!error) pthread_detach(thread);
    }
    if (!error) return engine;
    free_engine(engine);
    errno = error;
    return NULL;
}

/* The standby thread touches no connection after this, and frees the engine at its next tick. */
static void engine_stop(Engine *engine) {
    pthread_mutex_lock(&engine->lock);
    engine->is_stopped = true;
    pthread_mutex_unlock(&engine->lock);
}

static void engine_poll(Engine *engine) {
    pthread_mutex_lock(&engine->lock);
    engine->polls++;
    serve(engine);
    pthread_mutex_unlock(&engine->lock);
}

/* Dequeue a connection with news, and return its owner; NULL if there is none. */
static void *engine_next_news(Engine *engine) {
    pthread_mutex_lock(&engine->lock);
    Connection *connection = engine->with_news;
    if (connection != NULL) {
        engine->with_news = connection->next_with_news;
        connection->has_news = false;
    }
    pthread_mutex_unlock(&engine->lock);
    return connection ? connection->owner : NULL;
}

/* Have the loop come back if news is left. */
static void engine_wake_for_news(Engine *engine) {
    pthread_mutex_lock(&engine->lock);
    unlock_and_wake(engine);
}

/* -- connections, for the event loop's thread */

static void free_connection(Connection *connection) {
    nghttp2_session_del(connection->session);
    SSL_free(connection->ssl);
    close(connection->descriptor);
    free(connection->output.bytes);
    free(connection->host);
    free(connection);
}

/* The connection's window is larger than a stream's, so that a stream that is not read leaves room for a probe. */
static bool open_window(Connection *connection, int32_t window_bytes) {
    return !nghttp2_session_set_local_window_size(connection->session, NGHTTP2_FLAG_NONE, 0, 2 * window_bytes);
}

static bool begin_session(Connection *connection, int32_t window_bytes) {
    Engine *engine = connection->engine;
    nghttp2_session **session = &connection->session;
    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_ENABLE_PUSH, 0},
        {NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, STREAMS_MAX},
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, window_bytes},
    };
    int error = connection->host ? nghttp2_session_client_new2(session, engine->callbacks, connection, engine->option)
                                 : nghttp2_session_server_new2(session, engine->callbacks, connection, engine->option);
    if (error) *session = NULL;
    /* A server keeps HTTP/2's initial 64 KiB for the whole connection until `connection_open_window`. */
    return !error && !nghttp2_submit_settings(*session, NGHTTP2_FLAG_NONE, settings, 3) &&
           (connection->host == NULL || open_window(connection, window_bytes));
}

/* Take over a connected non-blocking socket. `tls` may be NULL. On failure close the socket and return NULL. */
static Connection *connection_open(
    Engine *engine, void *owner, int descriptor, SSL_CTX *tls, const char *host, int32_t window_bytes, int keepalive_ms
) {
    Connection *connection = calloc(1, sizeof *connection);
    if (connection == NULL) {
        close(descriptor);
        return NULL;
    }
    connection->engine = engine;
    connection->owner = owner;
    connection->descriptor = descriptor;
    connection->keepalive_ticks = keepalive_ms / TICK_MS + 1;
    /* After a partition, a new connection is ready sooner than TCP's next retransmission on this one. */
    setsockopt(descriptor, IPPROTO_TCP, TCP_USER_TIMEOUT, &keepalive_ms, sizeof keepalive_ms);
    connection->is_handshaking = tls != NULL;
    /* The first poll finds room, and sends the client's hello or the settings. */
    connection->waits_for_room = true;
    struct epoll_event event = {.events = EPOLLIN | EPOLLOUT, .data.ptr = connection};
    bool is_open = (host == NULL || (connection->host = strdup(host))) && begin_session(connection, window_bytes) &&
                   (tls == NULL || (connection->ssl = tls_session(tls, descriptor, connection->host)));
    pthread_mutex_lock(&engine->lock);
    if (is_open && epoll_ctl(engine->epoll_descriptor, EPOLL_CTL_ADD, descriptor, &event) == 0) {
        connection->next = engine->connections;
        engine->connections = connection;
    } else {
        free_connection(connection);
        connection = NULL;
    }
    pthread_mutex_unlock(&engine->lock);
    return connection;
}

/* Let a client that has authenticated send at full speed. */
static void connection_open_window(Connection *connection, int32_t window_bytes) {
    pthread_mutex_lock(&connection->engine->lock);
    if (!open_window(connection, window_bytes)) fail(connection, OUT_OF_MEMORY);
    flush(connection);
    unlock_and_wake(connection->engine);
}

/* Close the socket. Claimed streams are detached, and their input can still be read. */
static void connection_close(Connection *connection) {
    Engine *engine = connection->engine;
    pthread_mutex_lock(&engine->lock);
    fail(connection, CLOSED_BY_PEER);
    Connection **place = &engine->connections;
    while (*place != connection) place = &(*place)->next;
    *place = connection->next;
    for (place = &engine->with_news; *place && *place != connection;) place = &(*place)->next_with_news;
    if (*place != NULL) *place = connection->next_with_news;
    while (connection->streams != NULL) {
        Stream *stream = connection->streams;
        detach(stream);
        if (!stream->is_claimed) free_stream(stream);
    }
    free_connection(connection);
    pthread_mutex_unlock(&engine->lock);
}

typedef struct {
    bool has_settings;
    const char *problem, *tls_problem;
} ConnectionState;

static ConnectionState connection_state(Connection *connection) {
    pthread_mutex_lock(&connection->engine->lock);
    ConnectionState state = {connection->has_settings, connection->problem, connection->tls_problem};
    pthread_mutex_unlock(&connection->engine->lock);
    return state;
}

/* Claim the oldest call that a client has begun; NULL if there is none. */
static Stream *connection_accept(Connection *connection) {
    Stream *found = NULL;
    pthread_mutex_lock(&connection->engine->lock);
    for (Stream *stream = connection->streams; stream != NULL; stream = stream->next) {
        if (stream->has_headers && !stream->is_claimed) found = stream;
    }
    if (found != NULL) found->is_claimed = true;
    pthread_mutex_unlock(&connection->engine->lock);
    return found;
}

/* Begin a call and claim its stream; NULL if that is not possible. */
static Stream *connection_request(Connection *connection, const nghttp2_nv *fields, size_t count) {
    pthread_mutex_lock(&connection->engine->lock);
    int32_t id = nghttp2_submit_request(connection->session, NULL, fields, count, &PROVIDER, NULL);
    Stream *stream = id > 0 ? add_stream(connection, id) : NULL;
    if (stream != NULL) stream->is_claimed = true;
    flush(connection);
    unlock_and_wake(connection->engine);
    return stream;
}

/* -- claimed streams, for the event loop's thread. Only `stream_read` and `stream_headers` take a detached one. */

/* Return and clear the news. With NEWS_CLOSED the stream is detached. */
static int stream_news(Stream *stream) {
    Connection *connection = stream->connection;
    pthread_mutex_lock(&connection->engine->lock);
    int news = stream->news;
    stream->news = 0;
    if (stream->is_closed) {
        detach(stream);
        flush(connection);
    }
    pthread_mutex_unlock(&connection->engine->lock);
    return news;
}

/* Copy the headers, which fit into HEADER_BYTES_MAX; return their size. */
static size_t stream_headers(Stream *stream, char *into) {
    Connection *connection = stream->connection;
    if (connection != NULL) pthread_mutex_lock(&connection->engine->lock);
    size_t size = size_of(&stream->headers);
    if (size) memcpy(into, stream->headers.bytes, size);
    if (connection != NULL) pthread_mutex_unlock(&connection->engine->lock);
    return size;
}

/* Take up to `room` bytes of input, and let the peer send as many more; return how many were taken. */
static size_t stream_read(Stream *stream, void *into, size_t room) {
    Connection *connection = stream->connection;
    if (connection != NULL) pthread_mutex_lock(&connection->engine->lock);
    size_t size = size_of(&stream->input) < room ? size_of(&stream->input) : room;
    if (size) {
        memcpy(into, stream->input.bytes + stream->input.start, size);
        consume(&stream->input, size);
    }
    if (connection == NULL) return size;
    if (size) nghttp2_session_consume(connection->session, stream->id, size);
    if (size && !connection->waits_for_room && nghttp2_session_want_write(connection->session)) {
        flush(connection);
        unlock_and_wake(connection->engine);
    } else {
        pthread_mutex_unlock(&connection->engine->lock);
    }
    return size;
}

/* Send a message; return whether all of it was taken. If not, NEWS_ROOM follows, and its memory must last till then. */
static bool stream_write(Stream *stream, const char *message, size_t size) {
    Connection *connection = stream->connection;
    pthread_mutex_lock(&connection->engine->lock);
    bool had_news = connection->engine->with_news != NULL;
    uint32_t length = htonl(size);
    memcpy(stream->prefix + 1, &length, sizeof length);
    stream->message = message;
    stream->message_size = size;
    stream->sent = 0;
    nghttp2_session_resume_data(connection->session, stream->id);
    flush(connection);
    bool is_taken = stream->message == NULL;
    stream->wants_room = !is_taken;
    /* Whoever queued the earlier news has seen to it that the queue is emptied. */
    if (had_news) pthread_mutex_unlock(&connection->engine->lock);
    else unlock_and_wake(connection->engine);
    return is_taken;
}

/* Send a server's headers. Unless `has_body`, they end the stream. */
static void stream_respond(Stream *stream, const nghttp2_nv *fields, size_t count, bool has_body) {
    Connection *connection = stream->connection;
    pthread_mutex_lock(&connection->engine->lock);
    if (!stream->is_closed) {
        nghttp2_submit_response(connection->session, stream->id, fields, count, has_body ? &PROVIDER : NULL);
    }
    flush(connection);
    unlock_and_wake(connection->engine);
}

/* End the output after the message that is being sent. The memory of the trailers must last as long as the stream. */
static void stream_end(Stream *stream, const nghttp2_nv *trailers, size_t count) {
    Connection *connection = stream->connection;
    pthread_mutex_lock(&connection->engine->lock);
    stream->trailers = trailers;
    stream->trailer_count = count;
    stream->is_output_ended = true;
    nghttp2_session_resume_data(connection->session, stream->id);
    flush(connection);
    unlock_and_wake(connection->engine);
}

static void stream_reset(Stream *stream, uint32_t error_code) {
    Connection *connection = stream->connection;
    pthread_mutex_lock(&connection->engine->lock);
    if (!stream->is_closed) nghttp2_submit_rst_stream(connection->session, NGHTTP2_FLAG_NONE, stream->id, error_code);
    flush(connection);
    unlock_and_wake(connection->engine);
}
