/**
 * The limits of the HTTP edge, which `edge/options.ts` resolves. They are defined here because an app must tell their
 * environment variables from misspelled ones, even in a process that serves no HTTP.
 */
import { numberOption as number } from '../std/options/bounds.ts'

const KiB = 1024
const MiB = 1024 * KiB
const GiB = 1024 * MiB
/** The longest delay that a Node.js timer supports. */
const timerMsMax = 2 ** 31 - 1

/** The limits of the HTTP routes, for both the plugin and the standalone server. */
export const edgeTable = Object.freeze({
  bodyBytesMax: number(MiB, 64, GiB, 'Maximum body size of a single command. A larger body gets 413 body-too-large.'),
  lineBytesMax: number(MiB, 64, GiB, 'Maximum size of one line of a bulk request. A longer line fails with line-too-long.'),
  bulkBytesMax: number(GiB, KiB, 2 ** 53 - 1, 'Maximum size of a whole bulk request. Data beyond the limit is not read.'),
  bulkInFlightMax: number(
    1024,
    1,
    1_000_000,
    'Maximum number of lines in one bulk request that are accepted but have no response yet. At the limit, reading pauses.',
  ),
  bulkInFlightBytesMax: number(
    4 * MiB,
    KiB,
    GiB,
    "Maximum total size of one bulk request's in-flight lines and of the responses that the client has not read. At the limit, reading pauses.",
  ),
  bulkRequestsMax: number(
    64,
    1,
    100_000,
    'Maximum number of concurrent bulk requests, shared among tenants. Further requests get 429 streams-full.',
  ),
  bulkIdleMs: number(30_000, 10, timerMsMax, 'How long the client of a bulk request may go without sending or reading any data.'),
  bulkMsMax: number(3_600_000, 10, timerMsMax, 'Maximum time spent reading one bulk request.'),
  waitMsDefault: number(
    30_000,
    0,
    timerMsMax,
    'How long a request waits for its outcome if the client specifies no wait. After this time, the response is 202.',
  ),
  waitMsMax: number(60_000, 0, timerMsMax, 'Maximum wait that a client may request. A longer wait is reduced to this value.'),
  keepMsMax: number(
    10_000,
    10,
    timerMsMax,
    'Timeout for storing a command durably once its request stops waiting for the outcome. After the timeout, the response is 503 outcome-unknown.',
  ),
  eventStreamsMax: number(
    1_000,
    1,
    1_000_000,
    'Maximum number of event streams that wait for an outcome, shared among tenants. Further streams get 429 streams-full.',
  ),
  eventStreamMsMax: number(600_000, 10, timerMsMax, 'Maximum lifetime of one event stream. The client may reopen the stream.'),
  watchersMax: number(
    20_000,
    1,
    1_000_000,
    'Maximum number of open streams of live queries, shared among tenants. They do not count toward connectionsMax or eventStreamsMax.',
  ),
  heartbeatMs: number(15_000, 10, timerMsMax, 'Interval between the comments that keep an event stream open.'),
  statusTimeoutMs: number(
    1_000,
    10,
    timerMsMax,
    "How long /readyz and /metrics wait for the app's state. If the owner runs in its own process and does not respond for this long (at least 2 seconds), the node is not ready.",
  ),
})

/** The limits that apply only to the standalone server. */
export const serverTable = Object.freeze({
  port: number(8080, 0, 65_535, 'The TCP port. 0 picks a free port.'),
  headerBytesMax: number(16 * KiB, KiB, MiB, "Maximum size of a request's URL and headers. A larger request gets 431 headers-too-large."),
  connectionsMax: number(
    25_000,
    1,
    1_000_000,
    'Maximum number of open connections. Keep it above inFlightMax. A request on a further connection gets 503 connections-full. Several edges divide a value that you set, but each edge gets the whole default.',
  ),
  headersTimeoutMs: number(10_000, 10, timerMsMax, "Timeout for receiving a request's headers. A slower request gets 408 request-timeout."),
  requestTimeoutMs: number(
    30_000,
    10,
    timerMsMax,
    'Timeout for receiving a whole request, except a bulk request. A slower request gets 408 request-timeout.',
  ),
  idleTimeoutMs: number(
    75_000,
    10,
    timerMsMax,
    'How long a keep-alive connection may stay idle. Set it higher than the timeout of any load balancer in front of the server.',
  ),
  drainDelayMs: number(
    0,
    0,
    timerMsMax,
    'How long a stopping server still accepts commands after /readyz starts to return 503, so that a load balancer has time to notice.',
  ),
  socketTimeoutMs: number(
    120_000,
    10,
    timerMsMax,
    'How long a connection may transfer no data while a request is being served, for example because the client does not read.',
  ),
})
