/**
 * Converts diagnostic events into OpenTelemetry spans. The trace of a command contains:
 *
 *   order.buy     from the request to the response
 *     wait        from acceptance to the start of the command's batch
 *     apply       from the start of the batch to the commit, with a link to the batch
 *
 * The span of a batch has the children `load`, `decide`, `save` and `commit`. It belongs to the trace of the batch's
 * first command, and has links to all of the batch's commands. Commands whose traces are not sampled get no spans.
 *
 * A follow-up inherits the trace context of its cause, so all steps of a flow are children of the request that began it:
 *
 *   order.buy
 *     perform payment.charge    one call of perform
 *     payment.charge            from the follow-up's acceptance to the commit, with `wait` and `apply`
 *
 * A follow-up without a trace context, such as the command of a schedule, starts a new trace.
 */
import {
  type Attributes,
  context,
  type Context,
  isSpanContextValid,
  ROOT_CONTEXT,
  type Span,
  type SpanContext,
  SpanStatusCode,
  trace,
  TraceFlags,
  type Tracer,
} from '@opentelemetry/api'
import type { Entry, StoredOutcome } from '../../home/contract.ts'
import type { Caller, Settled } from '../../link/contract.ts'
import { type DiagnosticEvents, listen } from '../../std/diagnostics.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'

const messageCharactersMax = 300

/**
 * Creates spans for all commands that this process sends or applies, using the registered tracer provider.
 *
 * ```ts
 * // Load this file into every process.
 * trace.setGlobalTracerProvider(tracerProvider)
 * traceCommands()
 * ```
 *
 * Returns a function that stops the tracing.
 */
export function traceCommands(): () => void {
  const tracer = trace.getTracer('headrace')
  const closers = [
    listen('headrace:request', (request) => traceRequest(tracer, request)),
    listen('headrace:batch', (batch) => traceBatch(tracer, batch)),
    listen('headrace:perform-call', (event) => tracePerform(tracer, event)),
  ]
  return () => {
    for (const close of closers.splice(0)) close()
  }
}

function traceRequest(tracer: Tracer, request: DiagnosticEvents['headrace:request']): void {
  const { message, caller } = request
  const { command, id, traceparent } = message
  // An active span of the user's own server is a closer parent than the `traceparent` that the client sent.
  const active = context.active()
  const parent =
    traceparent === undefined || trace.getSpanContext(active) !== undefined ? active : withParent(parseTraceparent(traceparent))
  const span = tracer.startSpan(command, { attributes: { 'headrace.command': command, 'headrace.id': id } }, parent)
  const own = span.spanContext()
  if (!isSpanContextValid(own)) return
  request.message = { ...message, traceparent: `00-${own.traceId}-${own.spanId}-${isSampled(own) ? '01' : '00'}` }
  if (span.isRecording()) request.caller = new TracedCaller(span, caller)
}

class TracedCaller implements Caller {
  readonly #span: Span
  readonly #caller: Caller

  constructor(span: Span, caller: Caller) {
    this.#span = span
    this.#caller = caller
  }

  settled(outcome: Settled): void {
    endWith(this.#span, outcome.status)
    this.#caller.settled(outcome)
  }

  kept(): void {
    endWith(this.#span, 'kept')
    this.#caller.kept()
  }

  refused(error: HeadraceError): void {
    this.#span.setStatus({ code: SpanStatusCode.ERROR, message: error.code })
    endWith(this.#span, 'refused')
    this.#caller.refused(error)
  }
}

function endWith(span: Span, outcome: StoredOutcome['status'] | 'kept' | 'refused', at?: number): void {
  span.setAttribute('headrace.outcome', outcome)
  if (outcome === 'failed') span.setStatus({ code: SpanStatusCode.ERROR })
  span.end(at)
}

/** Runs a call of `perform` in a span that is the active span, so that the call's own requests continue the trace. */
function tracePerform(tracer: Tracer, event: DiagnosticEvents['headrace:perform-call']): void {
  const { call, run } = event
  const attributes = { 'headrace.command': call.command, 'headrace.id': call.id, 'headrace.attempt': call.attempt }
  event.run = () =>
    tracer.startActiveSpan(`perform ${call.command}`, { attributes }, contextOf(call.traceparent), async (span) => {
      try {
        return await run()
      } catch (error) {
        span.setStatus({ code: SpanStatusCode.ERROR, message: errorMessage(error, messageCharactersMax) })
        throw error
      } finally {
        span.end()
      }
    })
}

interface TracedCommand {
  readonly entry: Entry
  readonly status: StoredOutcome['status']
  /** The context of the span that has the command's name. */
  readonly request: SpanContext
}

function traceBatch(tracer: Tracer, batch: DiagnosticEvents['headrace:batch']): void {
  const end = Date.now()
  const begin = end - batch.ms
  const commands = sampledCommands(batch, (entry, status) => recordFollowUp(tracer, entry, status, begin, end))
  const [first] = commands
  if (first === undefined) return
  const recordSpan = (name: string, parent: Context, from: number, to: number, attributes: Attributes = {}): void =>
    tracer.startSpan(name, { startTime: from, attributes }, parent).end(to)
  const startApplySpan = ({ entry, request }: TracedCommand, links: readonly SpanContext[]): Span => {
    const parent = withParent(request)
    recordSpan('wait', parent, Math.min(entry.acceptedAt, begin), begin)
    const attributes = { 'headrace.attempt': entry.attempts + 1 }
    return tracer.startSpan('apply', { startTime: begin, attributes, links: links.map((each) => ({ context: each })) }, parent)
  }

  const firstApplySpan = startApplySpan(first, [])
  const span = tracer.startSpan(
    'batch',
    {
      startTime: begin,
      attributes: { 'headrace.app': batch.app, 'headrace.batch.commands': batch.commands },
      links: commands.map(({ request }) => ({ context: request })),
    },
    withParent(firstApplySpan.spanContext()),
  )
  const inBatch = withParent(span.spanContext())
  // The phases of several kinds of commands alternate. Only their total times are known, so they are shown in sequence.
  let at = begin
  for (const [name, ms] of [
    ['load', batch.loadMs],
    ['decide', batch.decideMs],
    ['save', batch.saveMs],
  ] as const) {
    recordSpan(name, inBatch, at, at + ms)
    at += ms
  }
  recordSpan('commit', inBatch, end - batch.commitMs, end)
  span.end(end)
  endWith(firstApplySpan, first.status, end)
  for (const command of commands.slice(1)) endWith(startApplySpan(command, [span.spanContext()]), command.status, end)
}

/** Records the span of a follow-up, which has no request that would record it. */
function recordFollowUp(tracer: Tracer, entry: Entry, status: StoredOutcome['status'], begin: number, end: number): SpanContext {
  const { command, id, acceptedAt, traceparent } = entry
  // Home stores an id as command/tenant/id.
  const attributes = { 'headrace.command': command, 'headrace.id': id.split('/').slice(2).join('/') }
  const span = tracer.startSpan(command, { startTime: Math.min(acceptedAt, begin), attributes }, contextOf(traceparent))
  endWith(span, status, end)
  return span.spanContext()
}

/** Returns the commands that were applied in this batch and whose traces are sampled. */
function sampledCommands(
  { outcomes, repeated }: DiagnosticEvents['headrace:batch'],
  spanOfFollowUp: (entry: Entry, status: StoredOutcome['status']) => SpanContext,
): TracedCommand[] {
  const sampled: TracedCommand[] = []
  for (const [command, { status }] of outcomes) {
    const { entry } = command
    const parent = entry.traceparent === undefined ? undefined : parseTraceparent(entry.traceparent)
    if (repeated.has(command) || (parent !== undefined && !isSampled(parent))) continue
    const request = entry.followUp === undefined ? parent : spanOfFollowUp(entry, status)
    if (request !== undefined && isSampled(request)) sampled.push({ entry, status, request })
  }
  return sampled
}

const isSampled = ({ traceFlags }: SpanContext): boolean => (traceFlags & TraceFlags.SAMPLED) !== 0

const withParent = (parent: SpanContext): Context => trace.setSpanContext(ROOT_CONTEXT, parent)

const contextOf = (traceparent: string | undefined): Context =>
  traceparent === undefined ? ROOT_CONTEXT : withParent(parseTraceparent(traceparent))

function parseTraceparent(traceparent: string): SpanContext {
  const [, traceId = '', spanId = '', flags = ''] = traceparent.split('-')
  return { traceId, spanId, traceFlags: Number.parseInt(flags, 16), isRemote: true }
}
