import { join } from 'node:path'
import { context, SpanStatusCode, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { TracerProvider, InMemorySpanExporter, type ReadableSpan, SimpleSpanProcessor } from '@opentelemetry/sdk-trace'
import Fastify from 'fastify'
import { afterAll, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { headrace } from '../../edge/index.ts'
import { accept, command, defineApp, followUp } from '../../entries/index.ts'
import { sqliteQueue } from '../../components/queue/sqlite/engine.ts'
import { createTestApp } from '../../tools/testing/test-app.ts'
import { traceCommands } from './traces.ts'

const exporter = new InMemorySpanExporter()
const provider = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] })
let stop: () => void

beforeAll(() => {
  trace.setGlobalTracerProvider(provider)
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())
  stop = traceCommands()
})
beforeEach(() => exporter.reset())
afterAll(() => {
  stop()
  trace.disable()
  context.disable()
})

const traceId = '0af7651916cd43dd8448eb211c80319c'
const traceparent = `00-${traceId}-b7ad6b7169203331-01`
/** The names of the spans that one 'order.buy' command adds to its trace, from the request to the commit. */
const whole = ['apply', 'batch', 'commit', 'decide', 'load', 'order.buy', 'save', 'wait']

/** Defines an app whose handler fails `failures` times before it succeeds, and whose events are published to a queue. */
function shop({ dataDir = temporaryFolder(), failures = 0, retries = 1, queued = false } = {}) {
  const queue = () => sqliteQueue({ file: join(dataDir, 'queue.sqlite') })
  let left = failures
  const buy = command('order.buy', {
    input: z.object({ sku: z.string() }),
    key: ({ sku }) => sku,
    retries,
    run({ input }) {
      left -= 1
      if (left >= 0) throw new Error('not yet')
      return accept(input.sku, { emit: [{ topic: 'bought', message: input }] })
    },
  })
  const app = defineApp({
    name: 'shop',
    commands: [buy],
    dataDir,
    retryBaseMs: 1,
    ...(queued ? { queue: queue() } : {}),
    events: { queue: queue(), topics: { bought: { partitions: 1, groups: ['mail'] } } },
  })
  /** Waits until all events are published, and returns their `traceparent` headers. */
  const published = async (): Promise<unknown[]> => {
    await expect.poll(async () => (await app.status()).counts.events).toBe(0)
    const engine = queue()
    const topic = await engine.open('bought')
    const messages = await topic.peek('mail', 0, 10)
    await engine.close()
    return messages.map(({ headers }) => headers['traceparent'])
  }
  return { app, buy, dataDir, published }
}

const namesOf = (spans: readonly ReadableSpan[]): string[] => spans.map(({ name }) => name).toSorted()

async function spansOf(count: number): Promise<ReadableSpan[]> {
  await expect.poll(() => exporter.getFinishedSpans()).toHaveLength(count)
  return exporter.getFinishedSpans()
}

const spanIn = (spans: readonly ReadableSpan[], name: string): ReadableSpan => spans.find((span) => span.name === name) as ReadableSpan

const parentsOf = (spans: readonly ReadableSpan[]): Record<string, string | undefined> =>
  Object.fromEntries(
    spans.map(({ name, parentSpanContext }) => [
      name,
      spans.find((span) => span.spanContext().spanId === parentSpanContext?.spanId)?.name ?? parentSpanContext?.spanId,
    ]),
  )

const traceparentOf = (span: ReadableSpan): string => `00-${span.spanContext().traceId}-${span.spanContext().spanId}-01`

describe('a command has a single trace from the request to the commit,', () => {
  it.each([false, true])('which its client started, and which its events propagate (through a queue: %s)', async (queued) => {
    const { app, published } = shop({ queued })
    await startForTest(app)
    const server = Fastify()
    afterTest(() => server.close())
    await server.register(headrace, { app })
    const response = await server.inject({
      method: 'POST',
      url: '/commands/order.buy',
      headers: { 'idempotency-key': 'one', traceparent },
      payload: { sku: 'pen' },
    })
    expect(response.statusCode).toBe(200)
    const spans = await spansOf(whole.length)
    expect(new Set(spans.map((span) => span.spanContext().traceId))).toEqual(new Set([traceId]))
    expect(parentsOf(spans)).toEqual({
      'order.buy': 'b7ad6b7169203331',
      wait: 'order.buy',
      apply: 'order.buy',
      batch: 'apply',
      load: 'batch',
      decide: 'batch',
      save: 'batch',
      commit: 'batch',
    })
    expect(await published()).toEqual([traceparentOf(spanIn(spans, 'order.buy'))])
  })

  it('under the span that was active when it was sent, even across a 202 response and a retry', async () => {
    const { app, buy, published } = shop({ failures: 1 })
    await startForTest(app)
    const parent = trace.getTracer('test').startSpan('checkout')
    const { outcome } = await context.with(trace.setSpan(context.active(), parent), () => app.enqueue(buy, { sku: 'pen' }))
    parent.end()
    expect(await outcome()).toMatchObject({ status: 'committed' })
    const spans = await spansOf(whole.length + 1)
    expect(namesOf(spans)).toEqual([...whole, 'checkout'].toSorted())
    expect(parentsOf(spans)).toMatchObject({ 'order.buy': 'checkout', apply: 'order.buy' })
    expect(spanIn(spans, 'apply').attributes).toEqual({ 'headrace.attempt': 2, 'headrace.outcome': 'committed' })
    expect(await published()).toEqual([traceparentOf(spanIn(spans, 'order.buy'))])
  })

  it('even if it is redriven after a restart', async () => {
    const before = shop({ failures: 1, retries: 0 })
    await before.app.start()
    const { position } = await before.app.submit(before.buy, { sku: 'pen' }, { id: 'one' })
    await before.app.stop()
    const request = spanIn(exporter.getFinishedSpans(), 'order.buy')
    expect(spanIn(exporter.getFinishedSpans(), 'apply').status.code).toBe(SpanStatusCode.ERROR)
    exporter.reset()

    const { app, published } = shop({ dataDir: before.dataDir })
    await startForTest(app)
    await app.deadLetters.redrive(position)
    const spans = await spansOf(whole.length - 1)
    expect(spanIn(spans, 'apply').parentSpanContext?.spanId).toBe(request.spanContext().spanId)
    expect(await published()).toEqual([traceparentOf(request)])
  })
})

it('a batch span links to all of its commands, and their spans link back to the batch', async () => {
  const { app, buy } = shop()
  await startForTest(app)
  await Promise.all(['a', 'b', 'c'].map((sku) => app.submit(buy, { sku })))
  const spans = await spansOf(whole.length + 2 * 3)
  const requests = spans.filter(({ name }) => name === 'order.buy').map((span) => span.spanContext().spanId)
  const batch = spanIn(spans, 'batch')
  expect(batch.links.map((link) => link.context.spanId).toSorted()).toEqual(requests.toSorted())
  const linked = spans.filter(({ name, links }) => name === 'apply' && links[0]?.context.spanId === batch.spanContext().spanId)
  expect(linked).toHaveLength(2)
})

it('a command whose trace is not sampled has no spans, but its events still propagate the trace', async () => {
  const { app, published } = shop()
  await startForTest(app)
  const message = { command: 'order.buy', tenant: 'default', caller: '', input: '{"sku":"pen"}', id: 'one' }
  const unsampled = traceparent.replace(/01$/, '00')
  await new Promise((resolve, reject) => {
    app.link.take(
      { ...message, traceparent: unsampled, patient: false, prompt: false, again: false, suspect: false },
      { settled: resolve, kept: reject, refused: reject },
    )
  })
  expect(await published()).toEqual([expect.stringMatching(new RegExp(`^00-${traceId}-[0-9a-f]{16}-00$`))])
  expect(exporter.getFinishedSpans()).toEqual([])
})

describe('a follow-up', () => {
  /** Starts an app whose `perform` makes a span of its own, and fails at the first attempt. */
  async function payments(schedule = false) {
    const shared = { input: z.object({}), key: () => 'k' }
    const charge = command('charge', {
      ...shared,
      async perform({ attempt }) {
        await Promise.resolve()
        if (attempt === 1) throw new Error('the bank is down')
        trace.getTracer('test').startSpan('POST bank').end()
      },
      run: () => accept(),
    })
    const pay = command('pay', { ...shared, run: () => accept(null, { send: [followUp(charge, {})] }) })
    const schedules = schedule ? { nightly: { cron: '0 3 * * *', command: pay, input: {} } } : {}
    const app = await createTestApp(defineApp({ name: 'shop', commands: [pay, charge], schedules }), { now: () => Date.UTC(2030, 0, 1) })
    afterTest(() => app.stop())
    return { app, pay }
  }

  it('continues the trace of its cause, with an active span for each call of perform', async () => {
    const { app, pay } = await payments()
    await app.submit(pay, {})
    await app.advance(60_000)
    const spans = exporter.getFinishedSpans()
    const charge = spanIn(spans, 'charge')

    expect(new Set(spans.map((span) => span.spanContext().traceId)).size).toBe(1)
    expect(parentsOf(spans)).toMatchObject({ 'charge': 'pay', 'perform charge': 'pay', 'POST bank': 'perform charge' })
    expect(namesOf(spans.filter((span) => span.parentSpanContext?.spanId === charge.spanContext().spanId))).toEqual(['apply', 'wait'])
    expect(charge.attributes).toEqual({ 'headrace.command': 'charge', 'headrace.id': app.outcomes[1]?.id, 'headrace.outcome': 'committed' })
    expect(spans.filter(({ name }) => name === 'perform charge')).toMatchObject([
      { attributes: { 'headrace.attempt': 1 }, status: { code: SpanStatusCode.ERROR, message: 'the bank is down' } },
      { attributes: { 'headrace.attempt': 2, 'headrace.id': app.outcomes[1]?.id }, status: { code: SpanStatusCode.UNSET } },
    ])
  })

  it('has no spans if the trace of its cause is not sampled', async () => {
    const { app, pay } = await payments()
    const unsampled = trace.setSpanContext(context.active(), { traceId, spanId: 'b7ad6b7169203331', traceFlags: 0 })
    await context.with(unsampled, () => app.submit(pay, {}))
    await app.advance(60_000)

    expect([app.outcomes.length, exporter.getFinishedSpans()]).toEqual([2, []])
  })

  it('starts a trace if a schedule has sent it', async () => {
    const { app } = await payments(true)
    await app.advance(4 * 3_600_000)

    expect(parentsOf(exporter.getFinishedSpans())).toHaveProperty('pay', undefined)
  })
})
