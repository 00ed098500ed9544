/**
 * Handles bulk requests: POST /commands/:name with application/x-ndjson. The request has one command per line. The
 * response has one line per command, in the same order, and is streamed while the request is still arriving.
 *
 * A request line is `{"id": "…", "input": …}`. Its response line is one of:
 *
 * - The stored outcome document, byte for byte.
 * - `{"id","command","status":"pending"}`, if the wait for the outcome has expired and the command is durable.
 * - A problem document with the line number. Only that line has failed.
 *
 * Blank lines count toward the line numbers, but get no response. A body is refused as a whole if it has no other
 * lines, or if the first of them is not a JSON object.
 *
 * Lines are forwarded in order. Lines with the same key keep their order even if the node is overloaded, because they
 * wait at the owner for capacity. For back-pressure, reading pauses while too many lines or bytes are in flight, and
 * while the client does not read the response.
 *
 * The server ends a request early if the request is too large or too slow, or if the node stops. If too many requests
 * are open, it may also end one to make room for another tenant. The response then ends with a problem document for the
 * first line that was not accepted. No later line was accepted, and all earlier lines have their responses.
 *
 * If the client disconnects, the accepted lines are *abandoned*. They are processed as if the client had not asked to
 * wait for their outcomes.
 */
import { Readable } from 'node:stream'
import type { FastifyReply } from 'fastify'
import type { Caller, Settled, Taken } from '../../link/contract.ts'
import type { Sender } from '../../app/identify-caller.ts'
import { Deque } from '../../std/collections/deque.ts'
import { detach } from '../../std/async/detach.ts'
import { refuseNamedTenant } from '../admission/named-tenant.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { jsonText } from '../../std/json/json-checks.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { logThrown } from '../../std/errors/thrown-values.ts'
import { parseTraceparent } from '../../std/net/traceparent.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { pendingDocument } from '../routes/responses.ts'
import type { Edge } from '../edge.ts'
import { emptyBodyError, firstLineError, isBlank, lineTooLongError, readLine } from './bulk-line.ts'
import type { Preference } from '../routes/headers.ts'
import { type BulkBody, ndjsonMediaType } from './bulk-body.ts'
import { LineSplitter } from './line-splitter.ts'
import { asHeadraceError, reportProblem } from '../routes/problem-document.ts'

export interface BulkRequest {
  readonly command: string
  readonly sender: Sender
  readonly preference: Preference
}

/** Response lines that are ready are combined into writes of about this many bytes. */
const writeBytes = 64 * 1024

/**
 * Starts a bulk response, and resolves once the first line has been accepted or refused. Rejects with 'stopping',
 * 'streams-full', 'overloaded', 'body-too-large', 'body-missing' or 'body-not-json'.
 */
export async function startBulkResponse(edge: Edge, body: BulkBody, reply: FastifyReply, request: BulkRequest): Promise<Readable> {
  // The edge may have begun to shut down while this request was waiting for the app. It has then already told its open bulk
  // responses to finish, and a response that starts later would never be told.
  edge.refuseWhenDraining()
  const { headers } = reply.request.raw
  if (Number(headers['content-length']) > edge.limits.bulkBytesMax) {
    reply.header('connection', 'close')
    throw new HeadraceError(
      'body-too-large',
      `A bulk request may have at most ${edge.limits.bulkBytesMax} bytes. Send several requests, or raise bulkBytesMax.`,
    )
  }
  checkAbandoned(edge)
  const response = edge.bulkRequests.acquire(request.sender.tenant, () => new BulkResponse(edge, body, reply, request))
  await response.started.promise
  reply.header('content-type', ndjsonMediaType)
  if (request.preference.applied !== undefined) reply.header('preference-applied', request.preference.applied)
  return response
}

/**
 * Throws 'overloaded' if too many lines are abandoned. Their requests immediately stop counting toward
 * `bulkRequestsMax`, but the lines keep waiting while the owner has no capacity, so they need a separate limit.
 */
function checkAbandoned({ abandoned, limits: { bulkRequestsMax, bulkInFlightMax, bulkInFlightBytesMax } }: Edge): void {
  if (abandoned.lines < bulkRequestsMax * bulkInFlightMax && abandoned.bytes < bulkRequestsMax * bulkInFlightBytesMax) return
  throw new HeadraceError(
    'overloaded',
    `${abandoned.lines} lines of bulk requests whose clients have disconnected are still waiting for capacity. Send the request again after the pause.`,
    { retryAfterMs: 1_000 },
  )
}

/** A line that is in flight at the owner, or whose response is waiting for the responses of earlier lines. */
class Line implements Caller {
  readonly number: number
  readonly id: string | undefined
  readonly submittedAt = performance.now()
  readonly #response: BulkResponse
  handle: Taken | undefined
  text: string | null = null
  bytes: number
  /** When the wait for the outcome expired, or null. After that, the edge waits only for the owner to persist the command. */
  expiredAt: number | null = null
  /** True if the line counts in the edge's `abandoned`. */
  isAbandoned = false

  constructor(response: BulkResponse, number: number, id: string | undefined, bytes: number) {
    this.#response = response
    this.number = number
    this.id = id
    this.bytes = bytes
  }

  settled({ body }: Settled): void {
    this.#response.settle(this, body)
  }

  kept(): void {
    this.#response.settle(
      this,
      pendingDocument({ command: this.#response.command, id: this.id ?? '', routingValue: this.handle?.routingValue }),
    )
  }

  refused(error: HeadraceError): void {
    this.#response.settle(this, this.#response.problemText(this, error))
  }
}

class BulkResponse extends Readable {
  readonly started = Promise.withResolvers<void>()
  isEvicted = false
  readonly #edge: Edge
  readonly #body: BulkBody
  readonly #request: BulkRequest
  readonly #splitter: LineSplitter
  readonly #lines = new Deque<Line>()
  readonly #startedAt = performance.now()
  readonly #traceparent: string | undefined
  readonly #tickMs: number
  readonly #lifetime = new Lifetime()
  /** Wakes the loop that reads the body, which waits either for more bytes or for in-flight capacity. */
  readonly #wakeup = new Wakeup()
  /** Set if the body is refused as a whole. The rest of the body is still read, because a client that is cut off may never read the error. */
  #bodyError: HeadraceError | null = null
  #hasStarted = false
  #tickedAt = performance.now()
  #inFlightBytes = 0
  #lineNumber = 0
  #receivedBytes = 0
  #isInputStopped = false
  #isInputDone = false
  #wantsOutput = false
  #flushing = false
  #ended = false
  #isWaitingForInput = false
  #progressAt = performance.now()
  #stopReason: HeadraceError | undefined

  constructor(edge: Edge, body: BulkBody, reply: FastifyReply, request: BulkRequest) {
    super({ highWaterMark: writeBytes })
    this.#edge = edge
    this.#body = body
    this.#request = request
    this.#traceparent = parseTraceparent(reply.request.raw.headers['traceparent'])
    this.#splitter = new LineSplitter(edge.limits.lineBytesMax)
    this.#tickMs = Math.max(5, Math.min(250, edge.limits.bulkIdleMs / 4))
    body.open(this, reply)
    // Check the timeouts in `setImmediate`, so that data that arrived while the process was paused is read first.
    this.#lifetime.every(this.#tickMs, 'busy', () => setImmediate(() => this.#tick()))
    detach(this.#pump())
  }

  wake(): void {
    this.#wakeup.wake()
  }

  /** Stops reading lines. The lines that were already accepted still get their responses. */
  drain(reason: HeadraceError): void {
    this.isEvicted = reason.code === 'streams-full'
    this.#stop(reason)
  }

  override _read(): void {
    this.#wantsOutput = true
    this.#progressAt = performance.now()
    this.#flush()
  }

  override _destroy(error: Error | null, callback: (error?: Error | null) => void): void {
    this.#lifetime.end()
    this.#edge.bulkRequests.release(this)
    this.#body.close()
    this.#isInputStopped = true
    this.#wakeup.wake()
    this.started.resolve()
    for (const line of this.#lines) if (line.text === null) this.#abandon(line)
    callback(error)
  }

  /** The request's timer has stopped, so the wait must end here. Otherwise the owner would keep counting a waiting caller. */
  #abandon(line: Line): void {
    line.isAbandoned = true
    this.#countAbandoned(line, 1)
    if (line.expiredAt === null) this.#expire(line, performance.now())
  }

  #countAbandoned({ bytes }: Line, change: 1 | -1): void {
    this.#edge.abandoned.lines += change
    this.#edge.abandoned.bytes += change * bytes
  }

  #stop(reason: HeadraceError): void {
    if (this.#isInputDone || this.#stopReason !== undefined) return
    this.#stopReason = reason
    this.#isInputStopped = true
    this.#wakeup.wake()
  }

  async #pump(): Promise<void> {
    try {
      while (!this.#isInputStopped) {
        const chunk = await this.#readChunk()
        if (chunk === null) break
        this.#receivedBytes += chunk.length
        this.#splitter.feed(chunk)
        await this.#submitLines()
        if (this.#receivedBytes > this.#edge.limits.bulkBytesMax)
          this.#stop(
            new HeadraceError(
              'body-too-large',
              `A bulk request may have at most ${this.#edge.limits.bulkBytesMax} bytes. Send the rest in another request, or raise bulkBytesMax.`,
            ),
          )
      }
      if (this.#stopReason === undefined && this.#body.state !== 'read') return void this.destroy()
      if (!this.#isInputStopped && this.#splitter.finish() === 'line') this.#submitLine(true)
      if (!this.#hasStarted && this.#stopReason === undefined) this.#bodyError ??= emptyBodyError()
      if (this.#bodyError !== null) {
        this.started.reject(this.#bodyError)
        return void this.destroy()
      }
      if (this.#stopReason !== undefined) this.#refuseLine(this.#lineNumber + 1, undefined, this.#stopReason)
      this.#isInputDone = true
      this.#start()
      this.#flush()
    } catch (error) {
      logThrown(error, (err) => this.#edge.log.error({ err }, 'a bulk request was interrupted'))
      this.destroy()
    }
  }

  /** Returns null if there are no more chunks to read. */
  async #readChunk(): Promise<Buffer | null> {
    for (;;) {
      const chunk = this.#body.read()
      if (chunk !== null) {
        this.#progressAt = performance.now()
        return chunk
      }
      if (this.#body.state !== 'open' || this.#isInputStopped) return null
      this.#isWaitingForInput = true
      await this.#wakeup.wait()
      this.#isWaitingForInput = false
    }
  }

  async #submitLines(): Promise<void> {
    while (!this.#isInputStopped) {
      const found = this.#splitter.next()
      if (found === 'more') return
      this.#submitLine(found === 'line')
      while (this.#isFull() && !this.#isInputStopped) await this.#wakeup.wait()
    }
  }

  #isFull(): boolean {
    return this.#lines.length >= this.#edge.limits.bulkInFlightMax || this.#inFlightBytes >= this.#edge.limits.bulkInFlightBytesMax
  }

  #submitLine(isComplete: boolean): void {
    const bytes = this.#splitter.line
    this.#lineNumber += 1
    if (this.#bodyError !== null || (isComplete && isBlank(bytes))) return
    if (!this.#hasStarted) {
      this.#bodyError = firstLineError(bytes, this.#lineNumber, isComplete)
      if (this.#bodyError !== null) return
      this.#start()
    }
    let id: string | undefined
    try {
      if (!isComplete) throw lineTooLongError(this.#edge.limits.lineBytesMax)
      const parsed = readLine(bytes, this.#edge.jsonDepthMax)
      id = parsed.id
      refuseNamedTenant(parsed.tenant, this.#edge.link)
      const input = jsonText(parsed.input)
      const line = new Line(this, this.#lineNumber, id, bytes.length)
      this.#lines.push(line)
      this.#inFlightBytes += line.bytes
      line.handle = this.#edge.link.take(
        {
          command: this.command,
          id,
          ...this.#request.sender,
          input,
          traceparent: this.#traceparent,
          patient: true,
          prompt: false,
          again: false,
          suspect: false,
        },
        line,
      )
      // The client does not wait for outcomes, so the owner can persist the command at once instead of keeping it in memory.
      if (this.#request.preference.waitMs === 0) this.#expire(line, line.submittedAt)
    } catch (error) {
      this.#refuseLine(this.#lineNumber, id, asHeadraceError(error))
    }
  }

  #start(): void {
    this.#hasStarted = true
    this.started.resolve()
  }

  #expire(line: Line, now: number): void {
    line.expiredAt = now
    line.handle?.keep()
  }

  #refuseLine(number: number, id: string | undefined, error: HeadraceError): void {
    const line = new Line(this, number, id, 0)
    this.#lines.push(line)
    line.refused(error)
  }

  get command(): string {
    return this.#request.command
  }

  problemText({ number, id }: Pick<Line, 'number' | 'id'>, error: HeadraceError): string {
    const problem = reportProblem(error, this.#edge.log, 'a line of a bulk request failed', { command: this.command, line: number })
    return JSON.stringify({ ...problem, line: number, ...(id === undefined ? {} : { id }) })
  }

  settle(line: Line, text: string): void {
    if (line.text !== null) return
    if (line.isAbandoned) this.#countAbandoned(line, -1)
    line.text = text
    this.#inFlightBytes += text.length - line.bytes
    line.bytes = text.length
    if (this.#lines.peek() === line) this.#scheduleFlush()
  }

  /**
   * Writes after the current turn of the event loop, because the other lines of the same batch get their outcomes in
   * this turn.
   */
  #scheduleFlush(): void {
    if (this.#flushing) return
    this.#flushing = true
    setImmediate(() => {
      this.#flushing = false
      this.#flush()
    })
  }

  #flush(): void {
    if (this.destroyed || this.#ended) return
    while (this.#wantsOutput) {
      const text = this.#takeReadyText()
      if (text === '') break
      this.#progressAt = performance.now()
      this.#wantsOutput = this.push(text)
    }
    if (this.#isInputDone && this.#lines.length === 0) {
      this.#ended = true
      this.push(null)
    } else if (!this.#isWaitingForInput && !this.#isFull()) {
      this.#wakeup.wake()
    }
  }

  #takeReadyText(): string {
    let text = ''
    for (let line = this.#lines.peek(); line !== undefined && line.text !== null && text.length < writeBytes; line = this.#lines.peek()) {
      this.#lines.shift()
      this.#inFlightBytes -= line.bytes
      text += `${line.text}\n`
    }
    return text
  }

  #tick(): void {
    // The response may have been destroyed between the timer and this `setImmediate` callback.
    if (this.destroyed) return
    const now = performance.now()
    // Time during which this process was paused does not count toward the client's idle timeout. The client may have been paused
    // too, if it runs on the same machine.
    const pausedMs = Math.max(0, now - this.#tickedAt - 2 * this.#tickMs)
    this.#tickedAt = now
    this.#progressAt = Math.min(now, this.#progressAt + pausedMs)
    const { bulkIdleMs, bulkMsMax, keepMsMax } = this.#edge.limits
    const { waitMs } = this.#request.preference
    for (const line of this.#lines) {
      if (now - line.submittedAt < waitMs) break
      if (line.text !== null) continue
      if (line.expiredAt === null) this.#expire(line, now)
      else {
        line.expiredAt = Math.min(now, line.expiredAt + pausedMs)
        if (now - line.expiredAt > keepMsMax) line.refused(new HeadraceError('outcome-unknown'))
      }
    }
    if (now - this.#startedAt > bulkMsMax)
      this.#stop(
        new HeadraceError('request-timeout', `A bulk request is read for ${bulkMsMax} ms at most. Send the rest in another request.`),
      )
    if (now - this.#progressAt <= bulkIdleMs) return
    const isUnread = !this.#wantsOutput || this.#ended || this.readableLength > 0
    if (isUnread && this.#hasStarted) this.destroy()
    else if (this.#isWaitingForInput && this.#lines.length === 0)
      this.#stop(new HeadraceError('request-timeout', `Nothing arrived for ${bulkIdleMs} ms. Send the rest in another bulk request.`))
  }
}
