/**
 * Tests the whole app against a sequential model. The test sends thousands of random commands, in both the `run` and
 * the load / decide / save form, over hot and cold keys. A run includes resent ids, ids reused with a different input,
 * rejections, transient and permanent failures, redriven and dropped dead letters, spills to disk, and restarts.
 *
 * The final state must equal the result of applying the commands one by one, in order of position.
 */
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, waitForOutcome, rowsOf, sendCommand, temporaryFolder } from '../../test/support/apps.ts'
import { repeatCount } from '../../test/support/tiers.ts'
import { listen } from '../std/diagnostics.ts'
import { sqlite } from '../entries/sqlite.ts'
import { accept, type App, command, defineApp, HeadraceError, reject } from '../entries/index.ts'
import { createRandom, type Random } from '../std/random.ts'
import { testSeed as seed } from '../../test/support/random-seed.ts'

const commandsPerRun = Number(process.env['HEADRACE_MODEL_COMMANDS'] ?? repeatCount({ some: 8_000, all: 12_000 }))
const inFlightAtMost = 800
const retries = 2

/** The failure, if any, that is injected into a command's handler in addition to the normal account rules. */
type Fate = 'plain' | 'fails once' | 'fails twice' | 'fails in save' | 'dies' | 'can be healed' | 'is impure'

interface Input {
  readonly account: string
  readonly amount: number
  readonly fate: Fate
}

interface Sent {
  readonly id: string
  readonly form: string
  readonly input: Input
}

type Body = { readonly status: string; readonly position: number; readonly code?: string; readonly result?: { readonly balance: number } }

const input = z.object({ account: z.string(), amount: z.number(), fate: z.string() as unknown as z.ZodType<Fate> })
const balances = sqlite('balances', {
  schema: 'create table if not exists account (name text primary key not null, balance integer not null check (balance >= 0))',
})
const entries = sqlite('entries', {
  schema:
    "create table if not exists entry (n integer primary key, id text not null, account text not null, amount integer not null, position integer not null check (id not like '%poison%'))",
})
const databases = { balances, entries }

class World {
  readonly #random: Random
  readonly #dataDir = temporaryFolder()
  readonly #home: typeof balances | typeof entries
  readonly #failuresLeft = new Map<string, number>()
  /** The ids of the commands that became dead letters and were then allowed to succeed on their redrive. */
  readonly #healed = new Set<string>()
  readonly #sent: Sent[] = []
  readonly #fates = new Map<string, Fate>()
  /** Every response body that a caller received, by command name and id. */
  readonly #responses = new Map<string, Set<string>>()
  readonly #reused: string[] = []
  readonly #raised: Promise<void>[] = []
  #app: App

  constructor(seed: number) {
    this.#random = createRandom(seed)
    this.#home = this.#random.pick([balances, entries])
    this.#app = this.#newApp()
  }

  async run(): Promise<void> {
    // A dead letter of 'account.run' blocks its key, whatever the cause of the failure. So redrive or drop each such dead letter
    // as soon as it appears.
    const stopListening = listen('headrace:dead-letter', ({ app, command, position, id }) => {
      if (app === 'model' && command === 'account.run') this.#raised.push(this.#redriveOrDrop(position, id))
    })
    afterTest(stopListening)
    await this.#app.start()
    afterTest(() => this.#app.stop())
    const restarts = new Set([this.#random.int(commandsPerRun), this.#random.int(commandsPerRun)])
    const waiting = new Set<Promise<void>>()
    for (let number = 0; number < commandsPerRun; number++) {
      const sending: Promise<void> = this.#send(this.#pick(number)).finally(() => waiting.delete(sending))
      waiting.add(sending)
      if (this.#random.chance(0.02)) await new Promise(setImmediate)
      while (waiting.size >= inFlightAtMost) await Promise.race(waiting)
      if (restarts.has(number)) await this.#restart()
    }
    await Promise.all(waiting)
    while (this.#raised.length > 0) await this.#raised.pop()
    await this.#check()
  }

  /**
   * Picks the next command to send. Most commands are new. Some are resends of an earlier command, and some reuse an
   * earlier id with a different input.
   */
  #pick(number: number): Sent {
    const random = this.#random
    const old =
      this.#sent.length > 0 && random.chance(0.12)
        ? this.#sent[Math.max(0, this.#sent.length - 1 - random.int(random.pick([3, 3_000])))]
        : undefined
    // Reuse an id with a different input only after the first command has an outcome. A restart may lose a command that has no
    // outcome, and the second command would then take over its id.
    if (old !== undefined && (random.chance(0.85) || !this.#responses.has(`${old.form}/${old.id}`))) return old
    const fate = random.chance(0.97)
      ? 'plain'
      : random.pick<Fate>(['fails once', 'fails twice', 'fails in save', 'dies', 'can be healed', 'is impure'])
    const account = random.chance(0.5) ? 'hot' : `account-${random.int(30)}`
    const fresh: Sent = {
      id: old?.id ?? `${fate === 'fails in save' ? 'poison' : 'c'}-${number}`,
      form: fate === 'is impure' ? 'account.batch' : random.pick(['account.batch', 'account.run']),
      input: { account, amount: random.between(-60, 50), fate },
    }
    // Ids are scoped to a command name, so the same id under the other command name would not be a conflict. In that case, resend
    // the old command instead.
    if (old !== undefined)
      return old.form === fresh.form ? { ...fresh, input: { ...fresh.input, amount: fresh.input.amount + 1_000 } } : old
    this.#sent.push(fresh)
    this.#fates.set(`${fresh.form}/default/${fresh.id}`, fate)
    return fresh
  }

  async #send(sent: Sent): Promise<void> {
    const { id, form, input } = sent
    const durableFirst = this.#random.chance(0.3)
    for (;;) {
      try {
        const receipt = sendCommand(this.#app, form, input, { id })
        if (durableFirst) await receipt.persisted()
        const { body } = await receipt.outcome
        const name = `${form}/${id}`
        this.#responses.set(name, (this.#responses.get(name) ?? new Set()).add(body))
        if (input.amount > 900) this.#reused.push(`${name} was answered: ${body}`)
        return
      } catch (error) {
        if (!HeadraceError.is(error)) throw error
        if (error.code === 'id-reused' && input.amount > 900) return
        // These error codes mean that the app is restarting, so resend the same command. Any other error fails the test.
        if (!['stopping', 'outcome-unknown', 'not-ready', 'app-not-started'].includes(error.code)) throw error
        await new Promise(setImmediate)
      }
    }
  }

  /**
   * Handles a dead letter as an operator would. Redrives about half of the commands that are able to succeed on a
   * redrive, and drops all other dead letters.
   */
  async #redriveOrDrop(position: number, id: string): Promise<void> {
    const heals = position % 2 === 0 && this.#fates.get(id) === 'can be healed'
    if (heals) this.#healed.add(id)
    for (;;) {
      try {
        await (heals ? this.#app.deadLetters.redrive(position) : this.#app.deadLetters.drop(position))
        return
      } catch (error) {
        if (!HeadraceError.is(error) || !['stopping', 'app-not-started'].includes(error.code)) throw error
        await new Promise(setImmediate)
      }
    }
  }

  async #restart(): Promise<void> {
    await this.#app.stop()
    const app = this.#newApp()
    await app.start()
    this.#app = app
  }

  #newApp(): App {
    const random = this.#random
    const shared = { input, key: ({ account }: Input) => account, databases, retries }
    const batch = command('account.batch', {
      ...shared,
      load: async (commands, { balances }) =>
        new Map(
          (
            await balances.selectIn<{ name: string; balance: number }>(
              'account',
              'name',
              commands.map(({ key }) => key),
            )
          ).map(({ name, balance }) => [name, balance]),
        ),
      decide: (state, { account, amount, fate }, { id }) => {
        this.#fail(`account.batch/default/${id}`, fate)
        const balance = state.get(account) ?? 0
        if (fate === 'is impure') state.set(account, balance + 1_000_000)
        if (fate === 'is impure' || balance + amount < 0) return reject('insufficient')
        state.set(account, balance + amount)
        return accept({ balance: balance + amount })
      },
      save: async (state, accepted, { balances, entries }) => {
        await balances.upsertMany(
          'account',
          'name',
          [...new Set(accepted.map(({ key }) => key))].map((name) => ({ name, balance: state.get(name) ?? 0 })),
        )
        await entries.insertMany(
          'entry',
          accepted.map(({ id, input: { account, amount }, position }) => ({ id: `account.batch/${id}`, account, amount, position })),
        )
      },
    })
    const run = command('account.run', {
      ...shared,
      onDeadLetter: 'block',
      run: async ({ input: { account, amount, fate }, id, position, databases: { balances, entries } }) => {
        // Insert the entry first, so that a rejection or a failure has a write to roll back.
        await entries.insertMany('entry', [{ id: `account.run/${id}`, account, amount, position }])
        this.#fail(`account.run/default/${id}`, fate)
        const [row] = await balances.selectIn<{ balance: number }>('account', 'name', [account])
        const balance = (row?.balance ?? 0) + amount
        if (balance < 0) return reject('insufficient')
        await balances.upsertMany('account', 'name', [{ name: account, balance }])
        return accept({ balance })
      },
    })
    return defineApp({
      name: 'model',
      commands: [batch, run],
      home: this.#home,
      dataDir: this.#dataDir,
      memoryCommandsMax: random.pick([64, 512, 8192]),
      batchCommandsMax: random.pick([16, 64]),
      retryBaseMs: 1,
      retryMaxMs: 4,
      inFlightMax: 1_000_000,
    })
  }

  #fail(id: string, fate: Fate): void {
    if (fate === 'fails once' || fate === 'fails twice') {
      const left = this.#failuresLeft.get(id) ?? (fate === 'fails once' ? 1 : 2)
      this.#failuresLeft.set(id, left - 1)
      if (left > 0) throw new Error('passes')
    }
    if (fate === 'dies' || (fate === 'can be healed' && !this.#healed.has(id))) throw new Error('dies')
  }

  async #check(): Promise<void> {
    const bodies = new Map<string, string>()
    for (const { id, form } of this.#sent) {
      const state = await waitForOutcome(this.#app, form, id, AbortSignal.timeout(60_000))
      bodies.set(`${form}/${id}`, state.body)
    }
    const inOrder = this.#sent
      .map((sent) => ({ ...sent, name: `${sent.form}/${sent.id}`, body: JSON.parse(bodies.get(`${sent.form}/${sent.id}`) ?? '') as Body }))
      .sort((a, b) => a.body.position - b.body.position)
    // The sequential model applies all commands one by one, in order of position.
    const accounts = new Map<string, number>()
    const applied: unknown[] = []
    for (const { name, form, id, input, body } of inOrder) {
      const { account, amount } = input
      const balance = (accounts.get(account) ?? 0) + amount
      const failsInSave = input.fate === 'fails in save' && (form === 'account.run' || balance >= 0)
      const expected = failsInSave || this.#failsPermanently(form, id, input.fate) ? 'failed' : balance < 0 ? 'rejected' : 'committed'
      // Fail at the first difference from the model, because later differences would only be its consequences.
      if (body.status !== expected || body.result?.balance !== (expected === 'committed' ? balance : undefined))
        expect({ name, input, body }).toEqual({ expected, balance })
      if (expected !== 'committed') continue
      accounts.set(account, balance)
      applied.push({ id: name, account, amount, position: body.position })
    }
    const rows = rowsOf<{ id: string; account: string; amount: number; position: number }>(
      join(this.#dataDir, 'entries.sqlite'),
      'select id, account, amount, position from entry order by n',
    )
    expect(rows.map(({ id }) => id).sort()).toEqual(applied.map((row) => (row as { id: string }).id).sort())
    // Check that the entries of each account were written in the model's order. Correct final balances alone would not prove that.
    for (const account of accounts.keys()) {
      const of = (all: readonly unknown[]): unknown[] => all.filter((row) => (row as { account: string }).account === account)
      expect(of(rows)).toEqual(of(applied))
    }
    expect(
      new Map(
        rowsOf<{ name: string; balance: number }>(join(this.#dataDir, 'balances.sqlite'), 'select name, balance from account').map(
          ({ name, balance }) => [name, balance],
        ),
      ),
    ).toEqual(accounts)
    this.#checkResponses(bodies)
    const { counts, inFlight } = await this.#app.status()
    const dead = (await this.#app.deadLetters.list({ limit: 100_000 })).length
    expect({ ...counts, inFlight }).toEqual({
      waiting: 0,
      waitingBytes: 0,
      parked: 0,
      // A redriven command has two stored outcomes, because its earlier, failed outcome is kept until it expires.
      outcomes: this.#sent.length + this.#healed.size,
      dead,
      blockedKeys: 0,
      events: 0,
      deadEvents: 0,
      followUps: 0,
      oldestAcceptedAt: null,
      inFlight: 0,
    })
  }

  /** Returns true if the command fails permanently, and therefore has no effect. */
  #failsPermanently(form: string, id: string, fate: Fate): boolean {
    if (fate === 'dies' || fate === 'is impure') return true
    return fate === 'can be healed' && !this.#healed.has(`${form}/default/${id}`)
  }

  /**
   * Checks that all callers of an id received the same outcome. The only exception is a caller that received the failed
   * outcome before the command was redriven.
   */
  #checkResponses(bodies: ReadonlyMap<string, string>): void {
    expect(this.#reused).toEqual([])
    const others: string[] = []
    for (const [name, body] of bodies) {
      const [form, id] = name.split('/')
      const healed = this.#healed.has(`${form}/default/${id}`)
      for (const response of this.#responses.get(name) ?? []) {
        if (response !== body && !(healed && (JSON.parse(response) as Body).status === 'failed'))
          others.push(`${response} instead of ${body}`)
      }
    }
    expect(others).toEqual([])
  }
}

describe('the whole app', () => {
  it('reaches the same state as a sequential model, despite resends, failures, blocked keys, spills and restarts', async () => {
    try {
      await new World(seed).run()
    } catch (error) {
      throw new Error(
        `HEADRACE_SEED=${seed} npx vitest run src/owner/model.long.test.ts: ${error instanceof Error ? error.message : String(error)}`,
        { cause: error },
      )
    }
  }, 180_000)
})
