/**
 * An app whose commands do what their input says, for tests of follow-ups. Each command logs a row, and then sends,
 * cancels, rejects or throws. The app runs on a clock that only the test moves, and can be restarted on the same home.
 */
import { cpSync, rmSync } from 'node:fs'
import { describe } from 'vitest'
import { z } from 'zod'
import { afterTest, Gates, temporaryFolder } from '../../apps.ts'
import { newDatabase } from '../../shared-servers.ts'
import type { AppDefinition } from '../../../../src/app/definition.ts'
import { serverMissing } from '../../dev-servers/servers.ts'
import { postgres } from '../../../../src/entries/postgres.ts'
import { sqlite } from '../../../../src/entries/sqlite.ts'
import type {
  AnyCommand,
  DatabaseHandle,
  Decision,
  FollowUpOptions,
  Perform,
  PerformError,
  PerformOptions,
  Submitted,
} from '../../../../src/entries/index.ts'
import { accept, command, defineApp, followUp, query, reject, table } from '../../../../src/entries/index.ts'
import { HeadraceApp } from '../../../../src/process/headrace-app.ts'
import { TestClock } from '../../../../src/tools/testing/test-clock.ts'

export const forms = ['tables', 'databases', 'decide'] as const
export type HomeKind = 'sqlite' | 'postgres' | 'a file with a server'

export interface Step {
  readonly tag: string
  /** Default: 'k'. */
  readonly key?: string
  readonly send?: readonly Sent[]
  readonly cancel?: readonly string[]
  /** Sends this many follow-ups, tagged with their index. */
  readonly many?: { readonly count: number; readonly to?: string; readonly afterMs?: number }
  /** True for the code 'no'. */
  readonly rejects?: boolean | string
}
export type Sent = Step & FollowUpOptions & { readonly to?: string }

interface LogRow {
  id: string
  tag: string
  position: number
  due_at: number | null
  performed: string | null
}

export interface Version extends Partial<Omit<AppDefinition, 'schedules'>> {
  readonly without?: readonly string[]
  /** The schema of the command 'internal'. */
  readonly internalInput?: z.ZodType
  readonly internalPerforms?: boolean
  readonly performOptions?: PerformOptions
  /** Gives the command 'performing' an `onPerformFailed`, which acts like its `run` and logs the error. */
  readonly handlesFailure?: boolean
  readonly onDeadLetter?: 'skip'
  readonly onRejected?: 'dead-letter'
  readonly schedules?: Readonly<Record<string, { readonly cron: string; readonly timezone?: string; readonly to?: string }>>
}

export const startTime = Date.UTC(2030, 0, 15, 12)
export const [minute, hour, day] = [60_000, 3_600_000, 86_400_000]
const schema = 'create table if not exists log (id text primary key not null, tag text, position bigint, due_at bigint, performed text)'
const stepSchema = z.looseObject({ tag: z.string() }) as unknown as z.ZodType<Step, Step>

/** Runs `suite` for each home. A home whose server is missing is skipped. */
export function forHomes(homes: readonly HomeKind[], suite: (home: HomeKind) => void): void {
  for (const home of homes) describe.skipIf(home !== 'sqlite' && serverMissing('postgres') !== null)(`home: ${home}`, () => suite(home))
}

export class ScriptApp {
  app!: HeadraceApp
  readonly gates = new Gates()
  /** The commands with these tags throw. */
  readonly throwing = new Set<string>()
  /** The commands with these tags wait at the gate with the same name. */
  readonly gated = new Set<string>()
  perform: Perform<Step, unknown> = () => null
  /** The time without the steps of `advance`. Changing it is a jump of the wall clock. */
  time = startTime
  readonly clock = new TestClock(() => this.time)
  readonly dataDir = temporaryFolder()
  readonly #database: DatabaseHandle
  readonly #others: Readonly<Record<string, DatabaseHandle>>

  static async start(home: HomeKind = 'sqlite', version: Version = {}): Promise<ScriptApp> {
    const server = home === 'sqlite' ? null : postgres('shop', { url: await newDatabase('postgres'), schema })
    const participant = await server?.connect()
    await participant?.migrate()
    await participant?.close()
    const script = new ScriptApp(server ?? sqlite('shop', { schema }), home === 'a file with a server' ? { file: sqlite('file') } : {})
    afterTest(() => script.app?.stop())
    await script.restart(version)
    return script
  }

  private constructor(database: DatabaseHandle, others: Readonly<Record<string, DatabaseHandle>>) {
    this.#database = database
    this.#others = others
  }

  async restart(version: Version = {}): Promise<void> {
    await this.app?.stop()
    this.app = new HeadraceApp(this.#define(version).definition, {
      now: this.clock.now,
      onOpen: (idleUntil) => this.clock.follow(idleUntil),
    })
    await this.app.start()
  }

  /** Restarts on a copy of the SQLite files that was taken while the app ran, as after a crash. */
  async crash(version: Version = {}): Promise<void> {
    const image = temporaryFolder()
    cpSync(this.dataDir, image, { recursive: true })
    await this.app.stop()
    rmSync(this.dataDir, { recursive: true })
    cpSync(image, this.dataDir, { recursive: true })
    await this.restart(version)
  }

  submit(step: Step, name: string = 'tables', options: Parameters<HeadraceApp['submit']>[2] = {}) {
    return this.app.submit(this.app.definition.commands.get(name) as AnyCommand, step, options)
  }

  async rows(): Promise<LogRow[]> {
    return this.app.query(this.app.definition.queries.get('log') as never, {} as never)
  }

  /** Moves the clock, waits for the due work, and returns the tags of the applied commands in order of position. */
  async tagsAfter(ms: number): Promise<string[]> {
    await this.clock.advance(ms)
    return (await this.rows()).map(({ tag }) => tag)
  }

  /** Redrives every dead letter, and waits for the due work. */
  async redriveAll(): Promise<void> {
    for (const { position } of await this.app.deadLetters.list()) await this.app.deadLetters.redrive(position)
    await this.clock.advance(0)
  }

  async stored(): Promise<number> {
    const { total, followUps } = await this.app.followUps.list({ limit: 10_000 })
    if (total < 1_000 && total !== followUps.length) throw new Error(`Home counts ${total} follow-ups, but lists ${followUps.length}.`)
    return total
  }

  #define({
    without = [],
    internalInput,
    internalPerforms,
    performOptions,
    handlesFailure,
    onDeadLetter,
    onRejected,
    schedules = {},
    ...options
  }: Version) {
    const shop = this.#database
    const log = table<LogRow>(shop, 'log').key('id')
    const named = (name: string): AnyCommand => all.find((each) => each.name === name) as AnyCommand
    const rowOf = ({
      id,
      input,
      position,
      dueAt,
      performed,
      error,
    }: Submitted<Step> & { readonly performed?: unknown; readonly error?: PerformError }): LogRow => ({
      id,
      tag: input.tag,
      position,
      due_at: dueAt ?? null,
      performed: error ? `${error.code}: ${error.message}, ${error.attempts} attempts` : (JSON.stringify(performed) ?? null),
    })
    const decide = ({ tag, send = [], cancel, many, rejects }: Step): Decision => {
      if (this.throwing.has(tag)) throw new Error(`${tag} throws`)
      const sent: Sent[] = [
        ...send,
        ...Array.from({ length: many?.count ?? 0 }, (_, index) => ({ ...many, tag: `${tag}.${index}`, key: `k${index}` })),
      ]
      const followUps = sent.map(({ to = 'internal', afterMs, at, name, ...step }) => followUp(named(to), step, { afterMs, at, name }))
      return rejects ? reject(rejects === true ? 'no' : rejects) : accept(null, { send: followUps, cancel })
    }
    const common = { input: stepSchema, key: ({ key = 'k' }: Step) => key, retries: 1, onRejected }
    const withTables = {
      ...common,
      tables: { log },
      run: async (context: Submitted<Step> & { readonly tables: { readonly log: { insert(row: LogRow): unknown } } }) => {
        if (this.gated.has(context.input.tag)) await this.gates.pass(context.input.tag)
        context.tables.log.insert(rowOf(context))
        return decide(context.input)
      },
    }
    const perform: Perform<Step, unknown> = (context) => this.perform(context)
    const all: AnyCommand[] = [
      command('tables', withTables),
      command('blocking', { ...withTables, onDeadLetter: 'block' }),
      command('internal', {
        ...withTables,
        input: (internalInput ?? stepSchema) as typeof stepSchema,
        internal: true,
        ...(internalPerforms && { perform }),
      }),
      command('performing', {
        perform,
        ...withTables,
        onDeadLetter: onDeadLetter ?? 'block',
        performOptions,
        onPerformFailed: handlesFailure ? withTables.run : undefined,
      }),
      command('databases', {
        ...common,
        databases: { shop, ...this.#others },
        async run(context) {
          await context.databases.shop.insertMany('log', [{ ...rowOf(context) }])
          return decide(context.input)
        },
      }),
      command('decide', {
        ...common,
        databases: { shop },
        load: () => ({}),
        decide: (_state, step) => decide(step),
        save: async (_state, accepted, databases) =>
          void (await databases.shop.insertMany(
            'log',
            accepted.map((each) => ({ ...rowOf(each) })),
          )),
      }),
    ]
    const logQuery = query('log', {
      input: z.object({}),
      databases: { shop },
      load: (_input, databases) => databases.shop.sql`select * from log order by position`,
    })
    return defineApp({
      name: 'script',
      commands: all.filter(({ name }) => !without.includes(name)),
      queries: [logQuery],
      schedules: Object.fromEntries(
        Object.entries(schedules).map(([tag, { to = 'internal', ...times }]) => [tag, { ...times, command: named(to), input: { tag } }]),
      ),
      dataDir: this.dataDir,
      handlerTimeoutMs: 20_000,
      retryBaseMs: 1,
      retryMaxMs: 1,
      ...options,
    })
  }
}
