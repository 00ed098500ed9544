/** Tests that the error that a service sends reaches the journal of a saga, a TCC transaction or a three-phase commit. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setImmediate } from 'node:timers/promises'
import { describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { memorySagaLog } from '../../../entries/memory.ts'
import { type RunRecord, StepRefused } from '../orchestrator/journal.ts'
import { createOrchestrator } from '../orchestrator/orchestrator.ts'
import { defineSaga } from '../saga/saga.ts'
import { defineTcc } from '../tcc/tcc.ts'
import { defineThreePhase } from '../three-phase/three-phase.ts'
import { createHttpClient } from './client.ts'
import { httpParticipant, httpStep } from './steps.ts'

type Reply = readonly [status: number, type: string, body: string]

const json = 'application/json'
const down: Reply = [503, json, '{"code":"psp-down","message":"Acquirer maintenance"}']
const fine: Reply = [200, json, '{}']
const input = z.object({})
const quick = { retryBaseMs: 1, retryMaxMs: 1, timeoutMs: 20_000 }

/** Starts a service that gives these replies to /charge in turn, and then repeats the last answer. Other paths succeed. */
async function service(...replies: Reply[]) {
  const server = createServer((request, response) => {
    const [status, type, body] = request.url === '/charge' ? ((replies.length > 1 ? replies.shift() : replies[0]) as Reply) : fine
    response.writeHead(status, { 'content-type': type }).end(body)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const http = createHttpClient({ allow: [origin], timeoutMs: 20_000 })
  onTestFinished(async () => {
    await http.close()
    server.close()
  })
  return { http, origin, charge: () => ({ url: `${origin}/charge` }), other: () => ({ url: `${origin}/other` }) }
}

async function journalOf(definition: NonNullable<Parameters<typeof createOrchestrator>[0]['runs']>[number]): Promise<RunRecord[]> {
  const orchestrator = createOrchestrator({ deployment: 'test', log: memorySagaLog(), runs: [definition] })
  onTestFinished(() => orchestrator.close())
  await (await orchestrator.start(definition, 'o1', {})).wait()
  return (await orchestrator.history('o1')) as RunRecord[]
}

async function sagaJournal(replies: Reply[], retriesMax = 0): Promise<RunRecord[]> {
  const { http, charge, other } = await service(...replies)
  const step = httpStep(http, { do: charge, undo: other, result: z.strictObject({}), ...quick, retriesMax })
  return journalOf(defineSaga('pay', { input, steps: (saga) => saga.step('charge', step) }))
}

const decisionError = (journal: RunRecord[]) => journal.find((record) => record.kind === 'decided')?.error

describe('the journal of a run', () => {
  it.each<[string, Reply, string, string]>([
    ['a code and a message', down, 'service-failed', '503: psp-down: Acquirer maintenance. The call'],
    ['a refusal', [402, json, '{"code":"declined","message":"Card expired."}'], 'declined', '402: declined: Card expired.'],
    ['a problem document', [409, 'application/problem+json', '{"title":"Held","detail":"In review"}'], 'http-409', '409: Held: In review.'],
    [
      'a nested error',
      [429, json, '{"error":{"code":17,"message":"Slow down","card":"4242"}}'],
      'service-failed',
      '429: 17: Slow down. The',
    ],
    ['a list of errors', [400, json, '{"errors":[{"message":"No IBAN"},{"message":"No name"}]}'], 'http-400', '400: No IBAN: No name.'],
    ['other JSON', [500, json, '{"why":"disk"}'], 'service-failed', '500: {"why":"disk"}. The'],
    ['plain text', [500, 'text/plain', 'Disk\r\n\0full\n'], 'service-failed', '500: Disk full. The'],
    ['a web page', [502, 'text/html', '<style>h1 {}</style><h1>Bad Gateway</h1>'], 'service-failed', '502: Bad Gateway. The'],
    ['a body that is too long', [500, 'text/plain', `Oops ${'x'.repeat(70_000)}`], 'service-failed', '500: Oops xxx'],
    ['a redirect', [302, 'text/plain', 'Sign in first'], 'service-answer', 'Sign in first'],
    ['text in place of a result', [200, 'text/plain', 'Closed today'], 'service-answer', 'Closed today'],
    ['an error in place of a result', [200, json, '{"error":"Closed today"}'], 'service-answer', 'Closed today'],
    ['nothing', [503, json, ''], 'service-failed', 'responded with 503. The call'],
    ['an image', [503, 'image/png', 'PNG'], 'service-failed', 'responded with 503. The call'],
  ])('says why a service failed that sent %s', async (_name, reply, code, words) => {
    const error = decisionError(await sagaJournal([reply]))
    expect(error).toMatchObject({ code, message: expect.stringContaining(words) as string })
    expect(error?.message).toMatch(/^.{1,450}\.$/)
  })

  it('says why each attempt was retried, without repeating an error', async () => {
    const journal = await sagaJournal([down, down, [500, 'text/plain', 'Disk full'], fine], 3)
    expect(journal.filter((record) => record.kind === 'call').map(({ previousError }) => previousError?.message)).toEqual([
      undefined,
      expect.stringContaining('Acquirer maintenance'),
      undefined,
      expect.stringContaining('Disk full'),
    ])
  })

  it('says why a participant of a TCC transaction could not confirm', async () => {
    const { http, charge, other } = await service(down)
    const participant = httpParticipant(http, { try: other, confirm: charge, cancel: other, finishLimits: { ...quick, retriesMax: 0 } })
    const journal = await journalOf(defineTcc('pay', { input, participants: (tcc) => tcc.participant('card', participant) }))
    expect(journal.at(-1)).toMatchObject({ kind: 'parked', error: { message: expect.stringContaining('Acquirer maintenance') as string } })
  })

  it('keeps the error of a participant that is retried until the deadline', async () => {
    const tryLimits = { retryBaseMs: 3_600_000, retryMaxMs: 3_600_000 }
    const card = { try: () => Promise.reject(new Error('Acquirer maintenance')), confirm() {}, cancel() {}, tryLimits }
    const journal = await journalOf(defineTcc('pay', { input, deadlineMs: 1_500, participants: (tcc) => tcc.participant('card', card) }))
    expect(decisionError(journal)).toMatchObject({ code: 'transaction-timeout', message: expect.stringContaining('Acquirer') as string })
  })

  it('keeps the error of a participant whose retries another participant cuts short', async () => {
    const { http, charge } = await service(down)
    let refuse = (): void => {}
    const hasFailed = new Promise<void>((resolve) => (refuse = resolve))
    const rest = { preCommit() {}, doCommit() {}, abort() {} }
    const journal = await journalOf(
      defineThreePhase('pay', {
        input,
        participants: {
          card: {
            ...rest,
            voteLimits: { retryBaseMs: 3_600_000, retryMaxMs: 3_600_000 },
            canCommit: (context) => http.call({ ...context, ...charge(), retriesMax: 0 }).finally(refuse),
          },
          stock: {
            ...rest,
            async canCommit() {
              await hasFailed
              await setImmediate()
              throw new StepRefused('sold-out')
            },
          },
        },
      }),
    )
    expect(journal.find((record) => record.kind === 'failed' && record.branch === 'card')).toMatchObject({
      error: { code: 'saga-failed', message: expect.stringMatching(/did not vote yes.*Acquirer maintenance/) as string },
    })
  })
})
