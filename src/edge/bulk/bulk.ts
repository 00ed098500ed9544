/**
 * POST /commands/:name with application/x-ndjson: many commands in one
 * request, answered line by line in the same order, while they still arrive.
 *
 * An input line is `{"id": "…", "input": …}`. Its answer is the
 * stored outcome document, byte for byte; or `{"id","command","status":"pending"}`
 * when the wait is over and the command is durable; or a problem document with
 * the number of the line, which then failed alone. Blank lines are counted,
 * and get no answer. A body of another form (`format-detection.ts`) is refused as a
 * whole: with 400, or with a last problem if lines before it have failed.
 *
 * Lines are sent on in their order, and lines of one key keep it even when the
 * node is overloaded: they wait for room at the owner. Reading
 * stops while too many lines or bytes are in flight, and while the client does
 * not read its answers: the limits are the back-pressure.
 *
 * When the request is given up (too large, too slow, the node stops, another
 * tenant gets its place), the answer ends with a problem for the first line that
 * was not taken; lines after it were not taken either, and all before it have
 * their answers. When the client has gone, the lines that were taken go on as if
 * it had asked for no outcomes.
 */
import { Readable } from 'node:stream'
import type { Caller, Sender, Settled, Taken } from '../../link/contract.ts'
import { deferred } from '../../std/async/deferred.ts'
import { Deque } from '../../std/collections/deque.ts'
import { detach } from '../../std/async/detach.ts'
import { refuseNamedTenant } from '../../deprecated/edge/tenant.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { jsonText } from '../../std/json/json-checks.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { logThrown } from '../../std/errors/thrown.ts'
import { parseTraceparent } from '../../std/net/traceparent.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { pendingDocument } from '../routes/responses.ts'
import type { Edge } from '../edge.ts'
import { lineTooLongError, readLine } from './bulk-line.ts'
import type { Reply } from '../routes/request-reply.ts'
import type { Preference } from '../routes/headers.ts'
import { type BulkBody, ndjsonMediaType } from './request-body.ts'
import { FormatDetector } from './format-detection.ts'
import { LineSplitter } from './line-splitter.ts'
import { asHeadraceError, reportProblem } from '../routes/problem-document.ts'

export interface BulkRequest {
  readonly command: string
  /** Who sends the request, and so every line. */
  readonly sender: Sender
  readonly preference: Preference
}

/** Answers that are ready go out together, in writes of about this size. */
const writeBytes = 64 * 1024

/** Starts a bulk answer, and resolves at its first line. Rejects with 'stopping', 'streams-full', 'overloaded', 'body-too-large' and 'body-not-json'. */
export async function startBulkResponse(edge: Edge, body: BulkBody, reply: Reply, request: BulkRequest): Promise<Readable> {
  // Streams that are open were drained while this one waited for the app.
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

/** An abandoned request gives its slot back at once, but its lines wait while the owner is full. They get as much room again as all slots have. */
function checkAbandoned({ abandoned, limits: { bulkRequestsMax, bulkInFlightMax, bulkInFlightBytesMax } }: Edge): void {
  if (abandoned.lines < bulkRequestsMax * bulkInFlightMax && abandoned.bytes < bulkRequestsMax * bulkInFlightBytesMax) return
  throw new HeadraceError(
    'overloaded',
    `${abandoned.lines} lines of bulk requests whose clients have disconnected are still waiting for capacity. Send the request again after the pause.`,
    { retryAfterMs: 1_000 },
  )
}

/** A line that the owner has, or whose answer waits for the lines before it. */
class Line implements Caller {
  readonly number: number
  readonly id: string | undefined
  readonly submittedAt = performance.now()
  readonly #response: BulkResponse
  handle: Taken | undefined
  text: string | null = null
  bytes: number
  /** When its wait was over: since then it is asked for no more than that it is kept. */
  expiredAt: number | null = null
  /** The client disconnected before this line had a response, so the line counts in the edge's `abandoned`. */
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
    this.#response.settle(this, pendingDocument(this.#response.command, this.id ?? ''))
  }

  refused(error: HeadraceError): void {
    this.#response.settle(this, this.#response.problemText(this, error))
  }
}

class BulkResponse extends Readable {
  readonly started = deferred<void>()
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
  /** Of the reading loop, which waits for bytes or for room. */
  readonly #wakeup = new Wakeup()
  /** Null once a line is accepted; the refusal while the rest of a body of another form is read and dropped. */
  #formatCheck: FormatDetector | HeadraceError | null = new FormatDetector('The body')
  #hasRefusedLine = false
  #tickedAt = performance.now()
  #inFlightBytes = 0
  #lineNumber = 0
  #receivedBytes = 0
  /** No line is taken any more. */
  #isInputStopped = false
  #isInputDone = false
  #wantsOutput = false
  #flushing = false
  #ended = false
  #isWaitingForInput = false
  #progressAt = performance.now()
  #stopReason: HeadraceError | undefined

  constructor(edge: Edge, body: BulkBody, reply: Reply, request: BulkRequest) {
    super({ highWaterMark: writeBytes })
    this.#edge = edge
    this.#body = body
    this.#request = request
    this.#traceparent = parseTraceparent(reply.request.raw.headers['traceparent'])
    this.#splitter = new LineSplitter(edge.limits.lineBytesMax)
    this.#tickMs = Math.max(5, Math.min(250, edge.limits.bulkIdleMs / 4))
    body.open(this, reply)
    // In the turn after the timer, what came while the process stood still has been read.
    this.#lifetime.every(this.#tickMs, 'busy', () => setImmediate(() => this.#tick()))
    detach(this.#pump())
  }

  wake(): void {
    this.#wakeup.wake()
  }

  /** No line is read any more, and the taken ones get their answers. */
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

  /** Nothing else ends the wait of this line now, and the owner counts it as a caller until its wait has ended. */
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
      if (this.#formatCheck instanceof HeadraceError && !this.#hasRefusedLine) {
        this.started.reject(this.#formatCheck)
        return void this.destroy()
      }
      if (this.#stopReason !== undefined) this.#refuseLine(this.#lineNumber + 1, undefined, this.#stopReason)
      this.#isInputDone = true
      this.started.resolve()
      this.#flush()
    } catch (error) {
      logThrown(error, (err) => this.#edge.log.error({ err }, 'a bulk request was interrupted'))
      this.destroy()
    }
  }

  /** The next bytes of the body; null when there are no more. */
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
    const text = this.#splitter.text()
    this.#lineNumber += 1
    if ((isComplete && text.length === 0) || this.#formatCheck instanceof HeadraceError) return
    let id: string | undefined
    try {
      if (!isComplete) throw lineTooLongError(this.#edge.limits.lineBytesMax)
      const parsed = readLine(text, this.#lineNumber, this.#edge.jsonDepthMax)
      if (this.#formatCheck !== null) this.started.resolve()
      this.#formatCheck = null
      id = parsed.id
      refuseNamedTenant(parsed.tenant, this.#edge.link)
      const input = jsonText(parsed.input)
      const line = new Line(this, this.#lineNumber, id, text.length)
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
      // The outcome is not asked for: what nobody waits for need not stay in memory.
      if (this.#request.preference.waitMs === 0) this.#expire(line, line.submittedAt)
    } catch (error) {
      const refusal = this.#formatCheck instanceof FormatDetector ? this.#formatCheck.refusal(text, this.#lineNumber, isComplete) : null
      if (refusal === null) this.#refuseLine(this.#lineNumber, id, asHeadraceError(error))
      else this.#refuseBody(refusal)
    }
  }

  /** The rest of the body is read and dropped, within its limits: a client that is cut off while it sends may never read the reason. */
  #refuseBody(refusal: HeadraceError): void {
    this.#formatCheck = refusal
    if (this.#hasRefusedLine) this.#refuseLine(this.#lineNumber, undefined, refusal)
  }

  #expire(line: Line, now: number): void {
    line.expiredAt = now
    line.handle?.keep()
  }

  /** Answers a line that was not taken. */
  #refuseLine(number: number, id: string | undefined, error: HeadraceError): void {
    const line = new Line(this, number, id, 0)
    this.#lines.push(line)
    line.refused(error)
    this.#hasRefusedLine = true
    this.started.resolve()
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

  /** Writes what is ready after the rest of this turn, in which the other lines of its batch settle. */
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
    // It may have ended between the timer and its turn.
    if (this.destroyed) return
    const now = performance.now()
    // While this process stood still, its client may have done so, too: with the machine of both.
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
    if (isUnread && (this.#hasRefusedLine || this.#formatCheck === null)) this.destroy()
    else if (this.#isWaitingForInput && this.#lines.length === 0)
      this.#stop(new HeadraceError('request-timeout', `Nothing arrived for ${bulkIdleMs} ms. Send the rest in another bulk request.`))
  }
}
