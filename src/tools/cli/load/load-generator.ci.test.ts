import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { afterEach, describe, expect, it } from 'vitest'
import { useSteppedClock } from '../../../../test/support/stepped-clock.ts'
import { createRandom } from '../../../std/random.ts'
import type { CompletedJob } from './response.ts'
import { type LoadResult, type LoadOptions, runLoad } from './load-generator.ts'
import { bulkSender, mixedSender, querySender, singleSender } from './request-senders.ts'
import { isClean, ResponseStatistics } from './response-statistics.ts'
import { createTransport, type Transport } from './transport.ts'

/**
 * The request handler that a test supplies to its fake server. The handler receives the sequence number and the
 * contents of each request.
 */
type Script = (
  request: { readonly number: number; readonly id: string; readonly body: string; readonly raw: IncomingMessage },
  response: ServerResponse,
) => void

let server: Server | null = null
let transport: Transport | null = null

afterEach(async () => {
  await transport?.close()
  server?.closeAllConnections()
  await new Promise((resolve) => (server === null ? resolve(null) : server.close(resolve)))
  server = null
  transport = null
})

async function open(script: Script): Promise<Transport> {
  let number = 0
  const started = createServer((raw, response) => {
    let body = ''
    raw.setEncoding('utf8').on('data', (text: string) => {
      body += text
    })
    raw.on('end', () => script({ number: number++, id: String(raw.headers['idempotency-key']), body, raw }, response))
  })
  server = started
  await new Promise<void>((resolve) => started.listen(0, '127.0.0.1', resolve))
  transport = createTransport({
    urls: [`http://127.0.0.1:${(started.address() as AddressInfo).port}`],
    connections: 8,
    requestTimeoutMs: 30_000,
  })
  return transport
}

function json(response: ServerResponse, status: number, value: unknown, headers: Record<string, string> = {}): void {
  response.writeHead(status, { 'content-type': 'application/json', ...headers }).end(JSON.stringify(value))
}

const committed = (id: string, position = 1): object => ({ id, command: 'do.it', status: 'committed', position, result: null })

interface Run extends Partial<LoadOptions> {
  readonly bulk?: number
}

async function run(
  opened: Transport,
  { bulk, ...more }: Run,
): Promise<{ end: LoadResult; responses: CompletedJob[]; statistics: ResponseStatistics }> {
  const responses: CompletedJob[] = []
  const statistics = new ResponseStatistics()
  const end = await runLoad({
    sender: bulk === undefined ? singleSender(opened, { command: 'do.it' }) : bulkSender(opened, { command: 'do.it' }, bulk),
    next: (index) => JSON.stringify({ index }),
    idOf: (index) => `id-${index}`,
    connections: 8,
    repeat: 0,
    random: createRandom(1),
    retryForMs: 30_000,
    onRetry: (response) => statistics.addRetry(response),
    ...more,
    onResponse: (completed) => {
      responses.push(completed)
      statistics.add(completed)
    },
  })
  return { end, responses, statistics }
}

describe('a load run', () => {
  it('sends every command once with its id and input, with at most one request in flight per connection', async () => {
    const seen = new Map<string, string>()
    let atOnce = 0
    let most = 0
    const opened = await open(({ id, body }, response) => {
      seen.set(id, body)
      atOnce += 1
      most = Math.max(most, atOnce)
      setImmediate(() => {
        atOnce -= 1
        json(response, 200, committed(id))
      })
    })
    const { end, responses } = await run(opened, { commandsMax: 200, connections: 4 })
    expect(end.commands).toBe(200)
    expect(responses).toHaveLength(200)
    expect(seen.size).toBe(200)
    expect(seen.get('id-17')).toBe('{"index":17}')
    expect(most).toBeLessThanOrEqual(4)
  })

  it('stops after its duration, even if its input source never returns an input', async () => {
    const opened = await open(({ id }, response) => json(response, 200, committed(id)))
    const { end } = await run(opened, { durationMs: 50, next: () => new Promise(() => {}) })
    expect(end.commands).toBe(0)
  })

  it('retries a command with the same id after a 503, a 429 or a broken connection, until it has an outcome', async () => {
    const attempts = new Map<string, number>()
    const opened = await open(({ id, raw }, response) => {
      const attempt = (attempts.get(id) ?? 0) + 1
      attempts.set(id, attempt)
      if (attempt === 1) json(response, 503, { status: 503, code: 'queue-full' })
      else if (attempt === 2) raw.socket.destroy()
      else if (attempt === 3) json(response, 429, { status: 429, code: 'overloaded' })
      else json(response, 200, committed(id))
    })
    const { responses, statistics } = await run(opened, { commandsMax: 10 })
    expect(responses.map(({ response }) => response.kind)).toEqual(Array(10).fill('committed'))
    expect(statistics.retries).toBe(30)
  })

  it('waits for the time that Retry-After specifies', async () => {
    useSteppedClock(10)
    const times: number[] = []
    const opened = await open(({ number, id }, response) => {
      times.push(performance.now())
      if (number === 0) json(response, 503, { status: 503, code: 'queue-full' }, { 'retry-after': '1' })
      else json(response, 200, committed(id))
    })
    await run(opened, { commandsMax: 1 })
    expect((times[1] as number) - (times[0] as number)).toBeGreaterThan(950)
  })

  it('stops retrying a command after retryForMs, and records the last response', async () => {
    useSteppedClock()
    const opened = await open((_request, response) => json(response, 503, { status: 503, code: 'stopping' }))
    const { responses, statistics, end } = await run(opened, { commandsMax: 2, retryForMs: 150 })
    expect(responses.map(({ response }) => [response.kind, response.code, response.status])).toEqual([
      ['problem', 'stopping', 503],
      ['problem', 'stopping', 503],
    ])
    expect(isClean(statistics.summary(end))).toBe(false)
  })

  it('does not retry a command after a permanent error', async () => {
    let requests = 0
    const opened = await open((_request, response) => {
      requests += 1
      json(response, 422, { status: 422, code: 'id-reused' })
    })
    const { responses } = await run(opened, { commandsMax: 5 })
    expect(requests).toBe(5)
    expect(responses).toMatchObject(Array(5).fill({ response: { kind: 'problem', code: 'id-reused' } }))
  })

  it('counts each kind of response separately', async () => {
    const replies: readonly (readonly [number, object])[] = [
      [200, committed('a')],
      [200, { status: 'rejected', code: 'sold-out', position: 2 }],
      [500, { status: 'failed', code: 'handler-failed', position: 3 }],
      [202, { status: 'pending' }],
      [500, { status: 500, code: 'internal' }],
      [404, { nothing: 'known' }],
    ]
    const opened = await open(({ number }, response) => json(response, ...(replies[number] as readonly [number, object])))
    const { statistics, end } = await run(opened, { commandsMax: replies.length, connections: 1 })
    expect(statistics.summary(end).answers).toEqual({
      committed: 1,
      rejected: { 'sold-out': 1 },
      failed: { 'handler-failed': 1 },
      pending: 1,
      problem: { internal: 1, 'http-404': 1 },
      transport: {},
    })
  })

  it('measures open-loop latency from the scheduled send time, so that a stall cannot hide the delay it causes', async () => {
    const stallMs = 400
    const stalling: Script = ({ number, id }, response) => {
      if (number === 20) setTimeout(() => json(response, 200, committed(id)), stallMs)
      else json(response, 200, committed(id))
    }
    const opened = await open(stalling)
    const { responses } = await run(opened, { commandsMax: 200, connections: 1, rate: 250 })
    expect(responses).toHaveLength(200)
    // The stall of 0.4 s delays 100 commands. Three quarters of those commands are delayed by more than 0.1 s.
    expect(responses.filter(({ job, completedAt }) => completedAt - job.dueAt > stallMs / 4).length).toBeGreaterThan(50)

    await transport?.close()
    const closed = await run(await open(stalling), { commandsMax: 200, connections: 1 })
    // In a closed loop, each command is scheduled when the previous command completes. So its latency includes only its own request.
    for (const [index, { completedAt }] of closed.responses.slice(0, -1).entries())
      expect(closed.responses[index + 1]?.job.dueAt).toBeGreaterThan(completedAt - 1)
  })

  it('does not exceed the configured rate when responses are fast', async () => {
    const opened = await open(({ id }, response) => json(response, 200, committed(id)))
    const { end } = await run(opened, { commandsMax: 100, rate: 200 })
    expect(end.elapsedMs).toBeGreaterThan(490)
  })

  it('stops sending after its duration, and waits for the requests in flight', async () => {
    useSteppedClock()
    const opened = await open(({ id }, response) => setTimeout(() => json(response, 200, committed(id)), 20))
    const { end, responses } = await run(opened, { durationMs: 200 })
    expect(end.commands).toBeGreaterThanOrEqual(8)
    expect(responses).toHaveLength(end.commands)
    expect(end.elapsedMs).toBeLessThan(20_000)
  })

  it('stops without another retry when its signal is aborted', async () => {
    const stop = new AbortController()
    const opened = await open((_request, response) => {
      stop.abort()
      json(response, 503, { status: 503, code: 'queue-full' })
    })
    const { end, responses } = await run(opened, { commandsMax: 1_000_000, retryForMs: 60_000, signal: stop.signal })
    expect(responses).toHaveLength(end.commands)
    expect(end.commands).toBeLessThanOrEqual(8)
  })

  it('reads inputs from an asynchronous source until the source is exhausted', async () => {
    const bodies: string[] = []
    const opened = await open(({ id, body }, response) => {
      bodies.push(body)
      json(response, 200, committed(id))
    })
    const { end } = await run(opened, { next: async (index) => (index < 25 ? `"line ${index}"` : null), connections: 3 })
    expect(end.commands).toBe(25)
    expect(new Set(bodies).size).toBe(25)
  })

  it('fails with the error that its input source throws', async () => {
    const opened = await open(({ id }, response) => json(response, 200, committed(id)))
    await expect(run(opened, { next: () => Promise.reject(new Error('no such file')) })).rejects.toThrow('no such file')
    await expect(
      run(opened, {
        next: () => {
          throw new Error('broken generator')
        },
      }),
    ).rejects.toThrow('broken generator')
  })
})

describe('repeated requests with the same Idempotency-Key', () => {
  it('are sent for a fraction of the commands, some immediately and some later, and are counted separately', async () => {
    const sequence: string[] = []
    const opened = await open(({ id }, response) => {
      sequence.push(id)
      json(response, 200, committed(id))
    })
    const { end, statistics } = await run(opened, { commandsMax: 2_000, repeat: 0.2 })
    expect(end.repeats.sent).toBeGreaterThan(330)
    expect(end.repeats.sent).toBeLessThan(470)
    expect(end.repeats).toEqual({ sent: end.repeats.sent, same: end.repeats.sent, different: 0, open: 0 })
    expect(sequence).toHaveLength(2_000 + end.repeats.sent)
    expect(statistics.completed).toBe(2_000)
    const gaps = [...new Set(sequence)].map((id) => sequence.lastIndexOf(id) - sequence.indexOf(id)).filter((gap) => gap > 0)
    expect(gaps.some((gap) => gap < 10)).toBe(true)
    expect(gaps.some((gap) => gap > 200)).toBe(true)
  })

  it('reveal a server that returns a different response the second time', async () => {
    let position = 0
    const opened = await open(({ id }, response) => {
      position += 1
      json(response, 200, committed(id, position))
    })
    const { end, statistics } = await run(opened, { commandsMax: 100, repeat: 0.2 })
    expect(end.repeats.different).toBe(end.repeats.sent)
    expect(end.differences[0]?.first).not.toBe(end.differences[0]?.second)
    expect(isClean(statistics.summary(end))).toBe(false)
  })
})

describe('bulk requests', () => {
  it('send many commands as one line each with its id, and match the responses to the lines', async () => {
    const sizes: number[] = []
    const opened = await open(({ body, raw }, response) => {
      const lines = body.trimEnd().split('\n')
      sizes.push(lines.length)
      expect(raw.headers['content-type']).toBe('application/x-ndjson')
      response.writeHead(200)
      for (const line of lines) {
        const { id, input } = JSON.parse(line) as { id: string; input: { index: number } }
        response.write(
          `${JSON.stringify(input.index % 2 === 0 ? committed(id, input.index) : { id, status: 'rejected', code: 'odd', position: input.index })}\n`,
        )
      }
      response.end()
    })
    const { responses } = await run(opened, { commandsMax: 95, bulk: 10, connections: 1 })
    expect(sizes).toEqual([10, 10, 10, 10, 10, 10, 10, 10, 10, 5])
    expect(responses).toHaveLength(95)
    expect(
      responses.every(
        ({ job, response }) => response.position === job.index && response.kind === (job.index % 2 === 0 ? 'committed' : 'rejected'),
      ),
    ).toBe(true)
  })

  it('resend only the lines that were refused for lack of capacity or got no response', async () => {
    const requested: string[][] = []
    const opened = await open(({ body, number }, response) => {
      const ids = body
        .trimEnd()
        .split('\n')
        .map((line) => (JSON.parse(line) as { id: string }).id)
      requested.push(ids)
      const lines = ids.map((id) =>
        number === 0 && id === 'id-1' ? { status: 503, code: 'queue-full', line: 2, id, retryAfter: 0 } : committed(id),
      )
      response.end(
        lines
          .slice(0, number === 0 ? 3 : undefined)
          .map((line) => `${JSON.stringify(line)}\n`)
          .join(''),
      )
    })
    const { responses } = await run(opened, { commandsMax: 5, bulk: 5, connections: 1 })
    expect(requested).toEqual([
      ['id-0', 'id-1', 'id-2', 'id-3', 'id-4'],
      ['id-1', 'id-3', 'id-4'],
    ])
    expect(responses.filter(({ response }) => response.kind === 'committed')).toHaveLength(5)
  })

  it('count an invalid line as a problem of that line only', async () => {
    const opened = await open(({ body }, response) => {
      const ids = body
        .trimEnd()
        .split('\n')
        .map((line) => (JSON.parse(line) as { id: string }).id)
      response.end(
        ids.map((id) => `${JSON.stringify(id === 'id-2' ? { status: 400, code: 'input-invalid', line: 3 } : committed(id))}\n`).join(''),
      )
    })
    const { statistics, end } = await run(opened, { commandsMax: 4, bulk: 4 })
    expect(statistics.summary(end).answers).toMatchObject({ committed: 3, problem: { 'input-invalid': 1 } })
  })
})

describe('a mix of commands and queries', () => {
  it('follows the configured ratio, sends queries with GET, repeats only commands, and counts each kind separately', async () => {
    const seen: { method: string; url: string; id: string }[] = []
    const opened = await open(({ id, raw }, response) => {
      seen.push({ method: raw.method ?? '', url: raw.url ?? '', id })
      json(response, 200, raw.method === 'GET' ? { status: 'failed', left: 3 } : committed(id))
    })
    const statisticsByKind = { command: new ResponseStatistics(), query: new ResponseStatistics() }
    const end = await runLoad({
      sender: mixedSender(singleSender(opened, { command: 'do.it' }), querySender(opened, 'stock.left')),
      next: (index) => (index % 4 === 0 ? '{}' : `sku=s${index}`),
      idOf: (index) => `id-${index / 4}`,
      kindOf: (index) => (index % 4 === 0 ? 'command' : 'query'),
      commandsMax: 400,
      connections: 4,
      repeat: 1,
      random: createRandom(1),
      retryForMs: 30_000,
      onResponse: (completed) => statisticsByKind[completed.job.kind].add(completed),
    })
    expect(end).toMatchObject({ commands: 100, queries: 300, repeats: { sent: 100, same: 100 } })
    expect(seen.filter(({ method }) => method === 'GET')).toHaveLength(300)
    expect(seen.filter(({ method }) => method === 'GET').every(({ url }) => /^\/queries\/stock\.left\?sku=s\d+$/.test(url))).toBe(true)
    expect(new Set(seen.filter(({ method }) => method === 'POST').map(({ id }) => id)).size).toBe(100)
    // A query result can have the same shape as a command outcome, but must not be counted as an outcome.
    expect(statisticsByKind.query.readSummary('stock.left', end)).toMatchObject({ requests: 300, answers: { answered: 300, problem: {} } })
    expect(statisticsByKind.command.summary(end)).toMatchObject({ commands: 100, answers: { committed: 100 } })
  })

  it('retries a query after a 503, and counts a refused query as a problem', async () => {
    const opened = await open(({ number, raw }, response) => {
      if (number === 0) json(response, 503, { code: 'overloaded' }, { 'retry-after': '0' })
      else if (raw.url?.endsWith('sku=bad') === true) json(response, 400, { code: 'input-invalid' })
      else json(response, 200, 3)
    })
    const statistics = new ResponseStatistics()
    const end = await runLoad({
      sender: querySender(opened, 'stock.left'),
      next: (index) => (index === 1 ? 'sku=bad' : 'sku=a'),
      idOf: () => '',
      kindOf: () => 'query',
      commandsMax: 3,
      connections: 1,
      repeat: 0,
      random: createRandom(1),
      retryForMs: 30_000,
      onResponse: (completed) => statistics.add(completed),
      onRetry: (response) => statistics.addRetry(response),
    })
    expect(statistics.readSummary('stock.left', end)).toMatchObject({
      requests: 3,
      answers: { answered: 2, problem: { 'input-invalid': 1 } },
      retries: { '503 overloaded': 1 },
    })
  })
})
