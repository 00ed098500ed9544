/**
 * Tests sagas and TCC transactions against real HTTP services. Each service stores its data in a SQLite file, and
 * deduplicates calls with the barrier. Responses are lost, calls arrive twice, and a `try` call arrives after its
 * `cancel` call.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import fastify, { type FastifyInstance } from 'fastify'
import { afterAll, afterEach, beforeEach, describe, expect, it } from 'vitest'
import { openToWrite } from '../../../connections/sqlite/file.ts'
import { z } from 'zod'
import { memorySagaLog } from '../../../entries/memory.ts'
import { writeHandle } from '../../../databases/sqlite/database-handles.ts'
import { sqliteSagaLog, sqliteSagaSql } from '../../../entries/sqlite.ts'
import { DatabaseMethods } from '../../../databases/sqlite/methods/database-methods.ts'
import { createRandom } from '../../../std/random.ts'
import { testSeed as seed } from '../../../../test/support/random-seed.ts'
import { type CallHandlers, receiveCall, sqliteBarrierSql } from './idempotency-barrier.ts'
import { enqueueSaga } from '../orchestrator/new-run.ts'
import { createOrchestrator } from '../orchestrator/orchestrator.ts'
import { StepRefused } from '../orchestrator/journal.ts'
import { defineSaga } from '../saga/saga.ts'
import { defineTcc } from '../tcc/tcc.ts'
import { httpParticipant, httpStep } from './steps.ts'
import { createHttpClient, type HttpClient } from './client.ts'

const folder = mkdtempSync(join(tmpdir(), 'headrace-test-http-'))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

const quick = { retryBaseMs: 1, retryMaxMs: 3, retriesMax: 8, timeoutMs: 20_000 } as const
const input = z.object({ buyer: z.string(), price: z.int() })
const start = 100

/** Chooses the network fault for a call, or null for no fault. `lost` means that the call reaches the service, but its response is lost. */
type FaultPlan = (operation: string) => 'lost' | 'refused' | 'twice' | null

/** A standalone HTTP wallet service with one account. */
class Wallet {
  origin = ''
  faultFor: FaultPlan = () => null
  readonly #file: DatabaseSync
  readonly #server: FastifyInstance = fastify()
  #turn: Promise<unknown> = Promise.resolve()

  constructor(name: string) {
    this.#file = new DatabaseSync(join(folder, `${name}.sqlite`))
    this.#file.exec(`${sqliteBarrierSql}; create table account (name text primary key not null, free integer not null, held integer not null);
      insert into account values ('ann', ${start}, 0)`)
    const database = writeHandle(async (call) => methods.run(call))
    const methods = new DatabaseMethods(name, this.#file)
    const transaction = <T>(use: (transactional: typeof database) => Promise<T>): Promise<T> => {
      const run = async (): Promise<T> => {
        this.#file.exec('begin immediate')
        try {
          const value = await use(database)
          this.#file.exec('commit')
          return value
        } catch (error) {
          this.#file.exec('rollback')
          throw error
        }
      }
      const mine = this.#turn.then(run, run)
      this.#turn = mine.catch(() => undefined)
      return mine
    }
    this.#server.post('/wallet', async (request, reply) => {
      const { price } = request.body as { price: number }
      const move = async (free: number, held: number): Promise<{ price: number }> => {
        const [account] = await database.selectIn('account', 'name', ['ann'])
        if (Number(account?.['free']) + free < 0) throw new StepRefused('no-funds')
        await database.addMany('account', 'name', [{ name: 'ann', free, held }])
        return { price }
      }
      const handlers: CallHandlers = {
        do: () => move(-price, 0),
        undo: () => move(price, 0),
        try: () => move(-price, price),
        confirm: () => move(0, -price),
        cancel: () => move(price, -price),
      }
      const operation = String(request.headers['headrace-operation'])
      const fault = this.faultFor(operation)
      if (fault === 'refused') return reply.code(503).send({})
      const receive = () => receiveCall({ headers: request.headers, transaction, handlers })
      const { status, body } = await receive()
      if (fault === 'twice') expect(await receive()).toEqual({ status, body })
      if (fault === 'lost') {
        request.raw.socket.destroy()
        return reply
      }
      return reply.code(status).send(body)
    })
  }

  async listen(): Promise<void> {
    this.origin = await this.#server.listen({ host: '127.0.0.1', port: 0 })
  }

  balance(): { free: number; held: number } {
    return { ...(this.#file.prepare("select free, held from account where name = 'ann'").get() as { free: number; held: number }) }
  }

  async close(): Promise<void> {
    await this.#server.close()
    this.#file.close()
  }
}

let wallets: Wallet[]
let http: HttpClient
let number = 0
beforeEach(async () => {
  number += 1
  wallets = [new Wallet(`left${number}`), new Wallet(`right${number}`)]
  await Promise.all(wallets.map((each) => each.listen()))
  http = createHttpClient({ allow: wallets.map(({ origin }) => origin) })
})
afterEach(async () => {
  await http.close()
  await Promise.all(wallets.map((each) => each.close()))
})

function pay() {
  const step = (wallet: number) =>
    httpStep(http, {
      ...quick,
      undoLimits: quick,
      do: ({ input: purchase }: { readonly input: z.infer<typeof input> }) => ({
        url: `${wallets[wallet]?.origin}/wallet`,
        body: purchase,
      }),
      undo: ({ input: purchase }: { readonly input: z.infer<typeof input> }) => ({
        url: `${wallets[wallet]?.origin}/wallet`,
        body: purchase,
      }),
      result: z.object({ price: z.number() }),
    })
  return defineSaga('pay', { input, steps: (saga) => saga.step('left', step(0)).step('right', step(1)) })
}

function order() {
  const participant = (wallet: number) => {
    const call = ({ input: purchase }: { readonly input: z.infer<typeof input> }) => ({
      url: `${wallets[wallet]?.origin}/wallet`,
      body: purchase,
    })
    return httpParticipant(http, { try: call, confirm: call, cancel: call, tryLimits: quick, finishLimits: quick })
  }
  return defineTcc('order', { input, participants: (tcc) => tcc.participant('left', participant(0)).participant('right', participant(1)) })
}

const balances = () => wallets.map((each) => each.balance())
const free = (amount: number) => ({ free: amount, held: 0 })

describe('HTTP services', () => {
  it('work as saga steps: the payment is made in both services or in neither', async () => {
    const saga = pay()
    await using orchestrator = createOrchestrator({ deployment: 'test', log: memorySagaLog(), runs: [saga] })
    expect(await (await orchestrator.start(saga, 'a', { buyer: 'ann', price: 60 })).wait()).toEqual({
      status: 'completed',
      results: { left: { price: 60 }, right: { price: 60 } },
    })
    expect(balances()).toEqual([free(40), free(40)])
    expect(await (await orchestrator.start(saga, 'b', { buyer: 'ann', price: 60 })).wait()).toMatchObject({
      status: 'undone',
      error: { branch: 'left', code: 'no-funds' },
    })
    expect(balances()).toEqual([free(40), free(40)])
  })

  it('work as TCC participants: both services confirm, or both cancel', async () => {
    const tcc = order()
    await using orchestrator = createOrchestrator({ deployment: 'test', log: memorySagaLog(), runs: [tcc] })
    expect(await (await orchestrator.start(tcc, 'a', { buyer: 'ann', price: 60 })).wait()).toMatchObject({ status: 'completed' })
    expect(balances()).toEqual([free(40), free(40)])
    // Lose the response to every `try` call, so that the orchestrator cannot know whether the call took effect.
    ;(wallets[1] as Wallet).faultFor = (operation) => (operation === 'try' ? 'lost' : null)
    expect(await (await orchestrator.start(tcc, 'b', { buyer: 'ann', price: 10 })).wait()).toMatchObject({
      status: 'undone',
      error: { branch: 'right' },
    })
    expect(balances()).toEqual([free(40), free(40)])
  })

  it('apply each change once, even if calls are duplicated, lose their response, or are refused temporarily', async () => {
    const random = createRandom(seed)
    const [saga, tcc] = [pay(), order()]
    for (const wallet of wallets) wallet.faultFor = () => (random.chance(0.4) ? random.pick(['lost', 'refused', 'twice'] as const) : null)
    await using orchestrator = createOrchestrator({ deployment: 'test', log: memorySagaLog(), runs: [saga, tcc] })
    const ends = await Promise.all(
      Array.from({ length: 20 }, async (_, index) => {
        const purchase = { buyer: 'ann', price: random.between(1, 30) }
        const run = await (index % 2 === 0
          ? orchestrator.start(saga, `s${index}`, purchase)
          : orchestrator.start(tcc, `t${index}`, purchase))
        return { purchase, end: await run.wait() }
      }),
    )
    const paid = ends.filter(({ end }) => end.status === 'completed').reduce((sum, { purchase }) => sum + purchase.price, 0)
    expect(
      ends.filter(({ end }) => end.status === 'parked'),
      `HEADRACE_SEED=${seed}`,
    ).toEqual([])
    expect(balances(), `HEADRACE_SEED=${seed}`).toEqual([free(start - paid), free(start - paid)])
  })

  it('cause a run to be parked when they refuse an undo call', async () => {
    const saga = defineSaga('pay', {
      input,
      steps: (steps) =>
        steps
          .step(
            'left',
            httpStep(http, {
              do: ({ input: purchase }) => ({ url: `${wallets[0]?.origin}/wallet`, body: purchase }),
              undo: () => ({ url: `${wallets[0]?.origin}/nowhere` }),
            }),
          )
          .step('right', httpStep(http, { final: true, do: () => ({ url: `${wallets[1]?.origin}/nowhere` }) })),
    })
    await using orchestrator = createOrchestrator({ deployment: 'test', log: memorySagaLog(), runs: [saga] })
    expect(await (await orchestrator.start(saga, 'a', { buyer: 'ann', price: 1 })).wait()).toMatchObject({
      status: 'parked',
      error: { branch: 'left', operation: 'undo', code: 'service-refused' },
    })
  })

  it('cause a step to fail and be undone when their response does not match the schema', async () => {
    const saga = defineSaga('pay', {
      input,
      steps: (steps) =>
        steps.step(
          'left',
          httpStep(http, {
            do: ({ input: purchase }) => ({ url: `${wallets[0]?.origin}/wallet`, body: purchase }),
            undo: ({ input: purchase }) => ({ url: `${wallets[0]?.origin}/wallet`, body: purchase }),
            result: z.object({ other: z.string() }),
          }),
        ),
    })
    await using orchestrator = createOrchestrator({ deployment: 'test', log: memorySagaLog(), runs: [saga] })
    expect(await (await orchestrator.start(saga, 'a', { buyer: 'ann', price: 1 })).wait()).toMatchObject({
      error: { code: 'service-answer' },
    })
    expect(balances()[0]).toEqual(free(start))
  })
})

describe('a saga that is started in a transaction of the app', () => {
  it('starts if and only if that transaction commits', async () => {
    const saga = defineSaga('mail', {
      input,
      steps: (steps) => steps.step('send', { do: ({ input: purchase }) => purchase.price, undo: () => undefined }),
    })
    const file = join(folder, 'orders.sqlite')
    const orders = openToWrite(file)
    orders.exec(`pragma journal_mode = wal; ${sqliteSagaSql}; create table orders (id text primary key not null)`)
    const methods = new DatabaseMethods('orders', orders)
    const database = writeHandle(async (call) => methods.run(call))
    const buy = async (id: string, ends: 'commit' | 'rollback'): Promise<boolean> => {
      orders.exec('begin immediate')
      await database.insertMany('orders', [{ id: `${id} ${ends}` }], { onConflict: 'ignore' })
      const started = await enqueueSaga(database, saga, id, { buyer: 'ann', price: 7 }, { deployment: 'test' })
      orders.exec(ends)
      return started
    }
    const log = sqliteSagaLog({ file })
    const orchestrator = createOrchestrator({ deployment: 'test', log, runs: [saga], pollMs: 60_000 })
    expect(await buy('a', 'rollback')).toBe(true)
    expect(await orchestrator.get('a')).toBeNull()
    expect(await buy('a', 'commit')).toBe(true)
    expect(await buy('a', 'commit')).toBe(false)
    orchestrator.wake()
    expect(await orchestrator.wait(saga, 'a')).toEqual({ status: 'completed', results: { send: 7 } })
    // `orchestrator.start` finds the run that `enqueueSaga` created with the same id, and does not create a second run.
    expect((await orchestrator.start(saga, 'a', { buyer: 'ann', price: 7 })).created).toBe(false)
    await expect(enqueueSaga(database, saga, 'b', { buyer: 1 }, { deployment: 'test' })).rejects.toMatchObject({ code: 'input-invalid' })
    await orchestrator.close()
    await log.close()
    orders.close()
  })
})
