/** Tests that the fast path and Fastify send identical responses when they receive the same bytes, split at the same positions. */
import { expect, test } from 'vitest'
import { compareRandomVisits } from './random-requests.ts'
import { ambiguous, post, type Visit } from './requests.ts'
import { openServerPair, tightLimits } from './both-paths.ts'
import { repeatCount } from '../../support/tiers.ts'

const visit = (...pieces: string[]): Visit => ({ steps: pieces.map((piece) => ({ piece, awaitsResponse: true })), end: 'stay' })

test('both paths interpret an ambiguous request identically, as the first or the second request of a connection', async () => {
  const { compare } = await openServerPair({}, true)
  for (const [name, text] of Object.entries(ambiguous)) {
    const bodyAt = text.indexOf('\r\n\r\n') + 4
    for (const pieces of [[text], [post('first'), text], [text.slice(0, bodyAt), text.slice(bodyAt)]]) {
      const [standard, fast] = await compare(visit(...pieces, post('last')))
      expect(fast, name).toEqual(standard)
    }
  }
})

test('both paths accept or refuse the same headers and bodies near the size limits', async () => {
  const { compare } = await openServerPair(tightLimits)
  const heads = Array.from({ length: 40 }, (_, number) => post('a', `X: ${'x'.repeat(890 + 2 * number)}\r\n`))
  const bodies = [1_999, 2_000, 2_001].map((length) => post('a', '', '1'.padEnd(length)))
  const statuses = new Set<string>()
  for (const text of [...heads, ...bodies]) {
    const [standard, fast] = await compare(visit(text))
    expect(fast).toEqual(standard)
    statuses.add(standard.responses.slice(9, 12))
  }
  expect([...statuses]).toEqual(['200', '431', '413'])
})

test("commands, bulk requests and queries bypass Node's HTTP server until another request hands the connection over", async () => {
  const { standard, fast } = await openServerPair()
  const lines = post('b', '', '{"id":"b","input":1}\n').replace('application/json', 'application/x-ndjson')
  const plain = [post('a'), lines, 'GET /queries/stock.left?sku=a%20b HTTP/1.1\r\nHost: x\r\n\r\n', post('c')]
  for (const side of [standard, fast]) {
    const { responses, counted } = await side.visit(visit(...plain, 'GET /livez HTTP/1.1\r\nHost: x\r\n\r\n', post('d')), 20)
    expect(responses.match(/HTTP\/1\.1 200/g)).toHaveLength(6)
    expect(counted).toMatchObject({ headrace_http_requests_total: 5 })
  }
  expect([standard.readByNode, fast.readByNode]).toEqual([6, 2])
})

test.each(['stay', 'half-close', 'reset'] as const)(
  'commands that are pipelined behind a running command start immediately, however the connection ends: %s',
  async (end) => {
    const { compare } = await openServerPair()
    const [standard, fast] = await compare({
      steps: [post('a'), post('b'), post('c')].map((piece) => ({ piece, awaitsResponse: false })),
      end,
    })
    expect(fast).toEqual(standard)
    expect(fast.counted).toMatchObject({ headrace_http_requests_total: 3 })
    if (end === 'stay') expect(fast.responses).toMatch(/"id":"a".*"id":"b".*"id":"c"/s)
  },
)

test('both paths send the same responses to random request sequences', async () => {
  await compareRandomVisits(1, (visits) => visits < repeatCount({ some: 100, all: 300 }))
})
