/**
 * Apps for the tests of the write path. They are real apps, with real SQLite files in a temporary folder. Each app is
 * stopped and its folder is removed after the test.
 */
import { randomUUID } from 'node:crypto'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { z } from 'zod'
import { isFromFinishedTest, onFinished } from './concurrent.ts'
import type { Rates } from '../../src/app/rate-limits.ts'
import { type DiagnosticEvents, type DiagnosticName, listen } from '../../src/std/diagnostics.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import { type App, type AppOptions, accept, command, defineApp, HeadraceError, type OnDeadLetter, reject } from '../../src/entries/index.ts'
import type { OutcomeState, Settled } from '../../src/link/contract.ts'
import { withDeadline } from './deadline.ts'

/** Registers a cleanup function that runs after the current test. Cleanup functions run in reverse order of registration. */
export function afterTest(cleanup: () => Promise<unknown> | unknown): void {
  // A module-level `afterEach` hook would not work. This module is loaded once for several test files, and the hook would apply
  // only to the first file.
  onFinished(async () => void (await cleanup()))
}

export function temporaryFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-app-'))
  afterTest(() => rmSync(folder, { recursive: true, force: true }))
  return folder
}

/** Starts an app, and stops it after the test. */
export async function startForTest<T extends App>(app: T): Promise<T> {
  afterTest(() => app.stop())
  await app.start()
  return app
}

/** Returns true for a notice about low capacity, disk space or memory, which depends on the machine that runs the tests. */
export const isMachineNotice = (event: object): boolean =>
  ['room', 'room-disk', 'room-memory'].includes((event as { details?: { check?: string } }).details?.check ?? '')

/**
 * Collects all diagnostic events with this name until the test ends. Ignores the events of earlier tests, and notices about
 * the capacity of the test machine.
 */
export function collectEvents<Name extends DiagnosticName>(name: Name): DiagnosticEvents[Name][] {
  const events: DiagnosticEvents[Name][] = []
  afterTest(listen(name, (event) => isFromFinishedTest() || isMachineNotice(event) || events.push(event)))
  return events
}

/** Resolves with the next diagnostic event that has this name and satisfies `matches`. */
export function nextEvent<Name extends DiagnosticName>(
  name: Name,
  matches: (event: DiagnosticEvents[Name]) => boolean = () => true,
): Promise<DiagnosticEvents[Name]> {
  const seen = Promise.withResolvers<DiagnosticEvents[Name]>()
  const stop = listen(name, (event) => {
    if (isFromFinishedTest() || !matches(event)) return
    stop()
    seen.resolve(event)
  })
  afterTest(stop)
  return withDeadline(seen, () => `no matching event '${name}' has occurred`)
}

/** Returns the error code with which a promise rejects, or 'nothing' if the promise resolves. */
export async function codeOf(promise: Promise<unknown>): Promise<string> {
  try {
    await promise
    return 'nothing'
  } catch (error) {
    return HeadraceError.is(error) ? error.code : `not of the table: ${String(error)}`
  }
}

/** Returns the `HeadraceError` with which a promise rejects. Throws if the promise resolves or rejects with another error. */
export async function errorOf(promise: Promise<unknown>): Promise<HeadraceError> {
  try {
    await promise
  } catch (error) {
    if (HeadraceError.is(error)) return error
    throw error
  }
  throw new Error('It was not refused.')
}

/** Sends a command by name through the app's link, as an edge does. */
export function sendCommand(
  app: App,
  name: string,
  input: unknown,
  options: {
    readonly id?: string
    readonly tenant?: string
    readonly suspect?: boolean
    readonly prompt?: boolean
    readonly patient?: boolean
    readonly again?: boolean
  } = {},
): TestReceipt {
  const { id = randomUUID() as string, tenant = 'default', suspect = false, prompt = false, patient = false, again = suspect } = options
  const outcome = Promise.withResolvers<Settled>()
  const persisted = Promise.withResolvers<void>()
  for (const { promise } of [outcome, persisted]) promise.catch(() => undefined)
  const address = { command: name, tenant, id }
  const message = { ...address, caller: '', input: JSON.stringify(input), patient, prompt, again, suspect }
  const taken = app.link.take(message, {
    settled(end) {
      outcome.resolve(end)
      persisted.resolve()
    },
    kept() {
      persisted.resolve()
      app.link.awaitOutcome(address, new AbortController().signal).then(outcome.resolve, outcome.reject)
    },
    refused(error) {
      outcome.reject(error)
      persisted.reject(error)
    },
  })
  return {
    id,
    outcome: outcome.promise,
    persisted() {
      taken.keep()
      return persisted.promise
    },
  }
}

export interface TestReceipt {
  readonly id: string
  readonly outcome: Promise<Settled>
  persisted(): Promise<void>
}

export function stateOf(app: App, command: string, id: string): Promise<OutcomeState> {
  return app.link.outcome({ command, tenant: 'default', id })
}

export function waitForOutcome(app: App, command: string, id: string, signal: AbortSignal): Promise<Settled> {
  return app.link.awaitOutcome({ command, tenant: 'default', id }, signal)
}

/** Queries a SQLite file through a separate connection, as another program would. */
export function rowsOf<R = Record<string, unknown>>(file: string, text: string): R[] {
  const database = new DatabaseSync(file, { readOnly: true })
  try {
    return (database.prepare(text).all() as object[]).map((row) => ({ ...row })) as R[]
  } finally {
    database.close()
  }
}

/** Named gates at which a handler waits until the test opens the gate. */
export class Gates {
  readonly #open = new Map<string, PromiseWithResolvers<void>>()
  readonly #reached = new Map<string, PromiseWithResolvers<void>>()

  async pass(name: string): Promise<void> {
    this.#deferredFor(this.#reached, name).resolve()
    await this.#deferredFor(this.#open, name).promise
  }

  open(name: string): void {
    this.#deferredFor(this.#open, name).resolve()
  }

  /** Resolves when a handler has arrived at the gate. */
  reached(name: string): Promise<void> {
    return withDeadline(this.#deferredFor(this.#reached, name), () => `no handler has reached the gate '${name}'`)
  }

  #deferredFor(map: Map<string, PromiseWithResolvers<void>>, name: string): PromiseWithResolvers<void> {
    const known = map.get(name) ?? Promise.withResolvers<void>()
    map.set(name, known)
    return known
  }
}

/** How the handler of a note command behaves when the command is applied. */
export type NoteBehavior = 'accept' | 'reject' | 'throw' | 'write and reject' | 'write and throw'

export interface Note {
  readonly key: string
  readonly value: number
}

export interface NoteContext extends Note {
  readonly id: string
  readonly position: number
}

export interface NotesOptions extends AppOptions {
  /** Chooses the behavior of a note command. Called each time the command is applied. By default, every note is accepted. */
  readonly does?: (note: NoteContext) => NoteBehavior
  readonly rates?: Rates
  readonly retries?: number
  readonly onDeadLetter?: OnDeadLetter
  readonly timeoutMs?: number
}

/** A note with this value makes `save` of 'note.batch' hang forever. Any other non-integer value makes `save` throw. */
export const hangsInSave = -0.5

const note = z.object({ key: z.string(), value: z.number() })

/**
 * Creates a test app that records the commands that it applies, in two databases. The table `effect` lists the commands
 * in the order of application, and the table `total` holds a sum per key.
 *
 * 'note.batch' and 'note.run' have the same behavior: the first uses `load`, `decide` and `save`, and the second uses
 * `run`. 'gate.pass' blocks the owner's batch loop until the test opens a gate.
 */
export function createNotesApp({
  does = () => 'accept',
  retries = 3,
  onDeadLetter = 'skip',
  timeoutMs,
  dataDir = temporaryFolder(),
  ...limits
}: NotesOptions = {}) {
  const gates = new Gates()
  const book = sqlite('book', {
    schema: `create table if not exists effect (n integer primary key, id text not null, key text not null, value integer not null, position integer not null)`,
  })
  const sums = sqlite('sums', { schema: 'create table if not exists total (key text primary key not null, total integer not null)' })
  const shared = {
    input: note,
    key: (input: Note) => input.key,
    databases: { book, sums },
    retries,
    onDeadLetter,
    ...(timeoutMs === undefined ? {} : { timeoutMs }),
  }

  const batch = command('note.batch', {
    ...shared,
    load: async (commands, { sums }) =>
      new Map(
        (
          await sums.selectIn<{ key: string; total: number }>(
            'total',
            'key',
            commands.map(({ key }) => key),
          )
        ).map(({ key, total }) => [key, total]),
      ),
    decide(totals, { key, value }, { id, position }) {
      const behavior = does({ key, value, id, position })
      if (behavior === 'throw') throw new Error(`note ${value} is poisoned`)
      if (behavior === 'reject') return reject('not-wanted', `value ${value}`)
      totals.set(key, (totals.get(key) ?? 0) + value)
      if (behavior === 'write and reject') return reject('not-wanted', `value ${value}`)
      if (behavior === 'write and throw') throw new Error(`note ${value} is poisoned`)
      return accept({ total: totals.get(key) ?? 0 })
    },
    async save(totals, accepted, { book, sums }) {
      await book.insertMany(
        'effect',
        accepted.map(({ id, key, input, position }) => ({ id, key, value: input.value, position })),
      )
      if (accepted.some(({ input }) => input.value === hangsInSave)) await new Promise(() => {})
      if (accepted.some(({ input }) => !Number.isInteger(input.value))) throw new Error('a value is not whole')
      await sums.upsertMany(
        'total',
        'key',
        [...new Set(accepted.map(({ key }) => key))].map((key) => ({ key, total: totals.get(key) ?? 0 })),
      )
    },
  })

  const run = command('note.run', {
    ...shared,
    async run({ input: { key, value }, id, position, databases: { book, sums } }) {
      const behavior = does({ key, value, id, position })
      if (behavior === 'throw') throw new Error(`note ${value} is poisoned`)
      if (behavior === 'reject') return reject('not-wanted', `value ${value}`)
      await book.insertMany('effect', [{ id, key, value, position }])
      await sums.upsertMany('total', 'key', [{ key, total: value }], { add: ['total'] })
      if (behavior === 'write and reject') return reject('not-wanted', `value ${value}`)
      if (behavior === 'write and throw') throw new Error(`note ${value} is poisoned`)
      const [row] = await sums.selectIn<{ total: number }>('total', 'key', [key])
      return accept({ total: row?.total ?? 0 })
    },
  })

  const pass = command('gate.pass', {
    input: z.object({ gate: z.string() }),
    key: ({ gate }) => `gate ${gate}`,
    timeoutMs: 60_000,
    run: async ({ input }) => {
      await gates.pass(input.gate)
      return accept()
    },
  })

  const app = defineApp({ name: 'notes', commands: [batch, run, pass], home: book, dataDir, ...limits })

  return {
    app,
    batch,
    run,
    pass,
    gates,
    dataDir,
    /**
     * Blocks the owner's batch loop with a command, and returns a function that unblocks the loop. The commands that
     * arrive in the meantime form one batch.
     */
    async hold(gate = 'hold'): Promise<() => Promise<void>> {
      const held = app.submit(pass, { gate })
      await gates.reached(gate)
      return async () => {
        gates.open(gate)
        await held
      }
    },
    /** Returns the committed notes, in the order in which they were applied. */
    effects: () =>
      rowsOf<{ id: string; key: string; value: number; position: number }>(
        join(dataDir, 'book.sqlite'),
        'select id, key, value, position from effect order by n',
      ),
    totals: () =>
      Object.fromEntries(
        rowsOf<{ key: string; total: number }>(join(dataDir, 'sums.sqlite'), 'select key, total from total order by key').map(
          ({ key, total }) => [key, total],
        ),
      ),
  }
}

export type Notes = ReturnType<typeof createNotesApp>
