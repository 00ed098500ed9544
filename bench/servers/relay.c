/*
 * A TCP relay on the loopback address that delays all bytes by a fixed time in each direction.
 *
 *     relay LISTEN_PORT TARGET_PORT ONE_WAY_MICROSECONDS
 *
 * It is written in C because Node's timers count whole milliseconds, and because a costly relay
 * would slow down the contender that sends the most messages. It needs Linux.
 *
 * All chunks have the same delay, so one first-in, first-out queue is also sorted by due time.
 * The end of a stream goes through the queue as an empty chunk, after the stream's last bytes.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { EVENTS_MAX = 128, CHUNK_BYTES_MAX = 256 * 1024, SEND_SECONDS_MAX = 5, NS_PER_SECOND = 1000000000 };

/* One direction of a relayed connection. */
typedef struct Stream {
  int source;
  int destination;
  int has_ended;
  struct Stream *reverse;
} Stream;

typedef struct Chunk {
  struct Chunk *next;
  Stream *stream;
  int64_t due_ns;
  size_t length;
  char bytes[];
} Chunk;

static const int enabled = 1;
static int poller;
static Chunk *first_chunk;
static Chunk *last_chunk;

static void fail(const char *action) {
  perror(action);
  exit(1);
}

static void *allocate(size_t bytes) {
  void *memory = malloc(bytes);
  if (memory == NULL) fail("malloc");
  return memory;
}

static int64_t now_ns(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return (int64_t)time.tv_sec * NS_PER_SECOND + time.tv_nsec;
}

static struct sockaddr_in loopback(int port) {
  return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

/* The listener is watched without a stream. */
static void watch(int descriptor, Stream *stream) {
  struct epoll_event event = {.events = EPOLLIN, .data.ptr = stream};
  if (epoll_ctl(poller, EPOLL_CTL_ADD, descriptor, &event) != 0) fail("epoll_ctl");
}

static int listen_on(int port) {
  struct sockaddr_in address = loopback(port);
  int listener = socket(AF_INET, SOCK_STREAM, 0);
  setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &enabled, sizeof enabled);
  if (bind(listener, (struct sockaddr *)&address, sizeof address) != 0) fail("bind");
  if (listen(listener, SOMAXCONN) != 0) fail("listen");
  return listener;
}

static Stream *open_stream(int source, int destination) {
  struct timeval timeout = {.tv_sec = SEND_SECONDS_MAX};
  setsockopt(destination, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
  setsockopt(destination, IPPROTO_TCP, TCP_NODELAY, &enabled, sizeof enabled);
  Stream *stream = allocate(sizeof *stream);
  *stream = (Stream){.source = source, .destination = destination};
  watch(source, stream);
  return stream;
}

static void accept_connection(int listener, int target_port) {
  struct sockaddr_in target = loopback(target_port);
  int client = accept(listener, NULL, NULL);
  if (client < 0) fail("accept");
  int server = socket(AF_INET, SOCK_STREAM, 0);
  /* A benchmark may have killed the target. */
  if (connect(server, (struct sockaddr *)&target, sizeof target) != 0) {
    close(server);
    close(client);
    return;
  }
  Stream *requests = open_stream(client, server);
  Stream *responses = open_stream(server, client);
  requests->reverse = responses;
  responses->reverse = requests;
}

static void receive(Stream *stream, int64_t delay_ns) {
  static char buffer[CHUNK_BYTES_MAX];
  ssize_t length = read(stream->source, buffer, sizeof buffer);
  if (length <= 0) {
    length = 0;
    epoll_ctl(poller, EPOLL_CTL_DEL, stream->source, NULL);
  }
  Chunk *chunk = allocate(sizeof *chunk + length);
  *chunk = (Chunk){.stream = stream, .due_ns = now_ns() + delay_ns, .length = length};
  memcpy(chunk->bytes, buffer, length);
  if (first_chunk == NULL) first_chunk = chunk;
  else last_chunk->next = chunk;
  last_chunk = chunk;
}

/* Once both directions have ended, no queued chunk refers to the connection. */
static void end_stream(Stream *stream) {
  shutdown(stream->destination, SHUT_WR);
  stream->has_ended = 1;
  if (!stream->reverse->has_ended) return;
  close(stream->source);
  close(stream->destination);
  free(stream->reverse);
  free(stream);
}

/* A receiver that stops reading would delay all other connections, so the relay exits instead. */
static void send_chunk(const Chunk *chunk) {
  for (size_t sent = 0; sent < chunk->length;) {
    ssize_t length = send(chunk->stream->destination, chunk->bytes + sent, chunk->length - sent, MSG_NOSIGNAL);
    if (length >= 0) sent += length;
    else if (errno == EPIPE || errno == ECONNRESET) return;
    else if (errno != EINTR) fail("send");
  }
}

static void deliver_due_chunks(void) {
  while (first_chunk != NULL && first_chunk->due_ns <= now_ns()) {
    Chunk *chunk = first_chunk;
    first_chunk = chunk->next;
    if (chunk->length == 0) end_stream(chunk->stream);
    else send_chunk(chunk);
    free(chunk);
  }
}

/* Waits until a socket is readable or the first chunk is due. */
static int wait_for_events(struct epoll_event *events) {
  int64_t wait_ns = first_chunk == NULL ? 0 : first_chunk->due_ns - now_ns();
  if (wait_ns < 0) wait_ns = 0;
  struct timespec timeout = {.tv_sec = wait_ns / NS_PER_SECOND, .tv_nsec = wait_ns % NS_PER_SECOND};
  int count = epoll_pwait2(poller, events, EVENTS_MAX, first_chunk == NULL ? NULL : &timeout, NULL);
  if (count < 0 && errno != EINTR) fail("epoll_pwait2");
  return count;
}

int main(int argc, char **argv) {
  if (argc != 4) {
    fputs("Usage: relay LISTEN_PORT TARGET_PORT ONE_WAY_MICROSECONDS\n", stderr);
    return 2;
  }
  int listener = listen_on(atoi(argv[1]));
  int target_port = atoi(argv[2]);
  int64_t delay_ns = atoll(argv[3]) * 1000;
  /* By default, Linux may fire a timer 50 microseconds late. */
  prctl(PR_SET_TIMERSLACK, 1);
  poller = epoll_create1(0);
  watch(listener, NULL);
  fputs("The relay is listening.\n", stderr);

  for (;;) {
    struct epoll_event events[EVENTS_MAX];
    int count = wait_for_events(events);
    for (int index = 0; index < count; index++) {
      Stream *stream = events[index].data.ptr;
      if (stream == NULL) accept_connection(listener, target_port);
      else receive(stream, delay_ns);
    }
    deliver_due_chunks();
  }
}
