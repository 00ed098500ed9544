/**
 * A command: one kind of write. It has one of three forms.
 *
 * - `run` with `tables`: Headrace batches the reads and writes of all such commands (`table.ts`).
 * - `run` with `databases`: one command at a time in the transaction of the
 *   batch, inside a savepoint, so that a rejection undoes only itself.
 * - `load / decide / save`: load and save run once per batch, decide once per
 *   command, in order of position per key.
 */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { checkNames, checkInteger } from '../std/options/bounds.ts'
import type { Database, DatabaseHandle } from '../databases/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { nearestWord } from '../std/text/nearest-word.ts'
import { type MessageHeaders, type Priority, sharedPartitions } from '../queue/contract.ts'
import type { Optional } from '../std/options/optional.ts'
import { limitTable } from './options.ts'
import { checkRates, type Rates } from './rate-limits.ts'
import { checkTables, type Tables, type TableWriters } from './table.ts'

export interface Accepted<Result> {
  readonly accepted: true
  readonly result: Result
  /** Published if and only if the command commits. */
  readonly events?: readonly EmittedEvent[]
  /** Keys of cached answers that it makes old. */
  readonly invalidates?: readonly string[]
}

/** What a command emits when it is accepted. */
export interface EmittedEvent {
  /** One of the topics that the app declares in `events`. */
  readonly topic: string
  /** Anything that JSON can hold. */
  readonly message: unknown
  /** What orders it. Default: the key of the command. */
  readonly key?: string | undefined
  /** Attributes of CloudEvents and the like: texts by lower-case name. */
  readonly headers?: MessageHeaders | undefined
}

export interface AcceptOptions {
  readonly emit?: readonly EmittedEvent[] | undefined
  /** Keys of cached answers that it makes old, where the input alone does not tell them: see `invalidates` of the command. */
  readonly invalidates?: readonly string[] | undefined
}

const acceptOptionNames = ['emit', 'invalidates']

export interface Rejected<Code extends string> {
  readonly accepted: false
  readonly code: Code
  readonly detail: string | undefined
}
export type Decision = Accepted<unknown> | Rejected<string>

/**
 * The command takes effect; `result` goes into its outcome, as JSON. What it
 * emits is published once it has committed, to topics that the app declares in
 * `events`. Throws 'option-unknown'.
 */
export function accept(): Accepted<null>
export function accept<Result>(result: Result, options?: AcceptOptions): Accepted<Result>
export function accept(result: unknown = null, options?: AcceptOptions): Accepted<unknown> {
  if (options === undefined) return { accepted: true, result }
  checkNames('accept()', options, acceptOptionNames)
  const { emit = [], invalidates = [] } = options
  return { accepted: true, result, events: emit, invalidates }
}

/** The command is refused by the rules of the business; it leaves nothing but its outcome. `code` is for programs, `detail` for people. */
export function reject<Code extends string>(code: Code, detail?: string): Rejected<Code> {
  return { accepted: false, code, detail }
}

/** Who sent a command, or asks a query. */
export interface Identity<Caller = unknown> {
  /** Whose ids and outcomes these are: an id is unique per tenant and command, and no tenant sees the outcomes of another. */
  readonly tenant: string
  /** What `identify` of the app told, as the `caller` schema of the command made it; null when it told none. */
  readonly caller: Caller
}

/** A command in the hands of the app. */
export interface Submitted<Input, Caller = unknown> extends Identity<Caller> {
  readonly input: Input
  /** The caller's id (Idempotency-Key), unique per tenant and command. */
  readonly id: string
  readonly key: string
  /** Grows with every command of the app; a good version for what it writes. */
  readonly position: number
  /** When it was accepted, in milliseconds since 1970: the clock that decide() may use. */
  readonly acceptedAt: number
}

export interface Applied<Input, Result, Caller = unknown> extends Submitted<Input, Caller> {
  readonly result: Result
}

export type Handles = Readonly<Record<string, DatabaseHandle>>
export type Databases<H extends Handles> = { readonly [K in keyof H]: Database }

/** What happens to the key of a command that was dead-lettered. */
export type OnDeadLetter = 'skip' | 'block'

export interface CommandOptions<
  Schema extends StandardSchemaV1,
  H extends Handles,
  CallerSchema extends StandardSchemaV1 = StandardSchemaV1,
  Code extends string = string,
  T extends Tables = Tables,
> {
  /** The shape of the input: any Standard Schema (zod, valibot, arktype …). */
  readonly input: Schema
  /** Who may send it: the shape of what `identify` of the app tells of a caller. Others are refused with 401 or 403. Default: everybody. */
  readonly caller?: CallerSchema | undefined
  /** What orders commands: the same key is applied strictly in order. 1 to 512 bytes. */
  readonly key: (input: StandardSchemaV1.InferOutput<Schema>, from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>) => string | number
  /** The tables that `run` reads and writes. Commands that declare only tables are batched, and `run` may be called more than once. */
  readonly tables?: T | undefined
  /** The databases on which the handlers run any SQL. With `run`, such commands run one after the other for the whole app. */
  readonly databases?: H | undefined
  /**
   * Rejection codes by the name of a constraint: `{ item_file_key: 'file-taken' }`. One `*` in a name stands for any text.
   * A command that breaks another constraint becomes a dead letter at once, whose message has the name.
   */
  readonly constraints?: Readonly<Record<string, Code>> | undefined
  /** One line for /openapi.json. */
  readonly summary?: string | undefined
  /** How often a command that fails alone is tried again before it is dead-lettered, at most 1000; never when a database refuses its data. Default: 3. */
  readonly retries?: number | undefined
  /** What becomes of later commands of its key. Default: 'skip', they go on. */
  readonly onDeadLetter?: OnDeadLetter | undefined
  /** Which commands are refused first while more come than can be written: those of low priority. It changes no order. Default: 'normal'. */
  readonly priority?: Priority | undefined
  /** How often this command may come, beside the rates of the app. */
  readonly rates?: Rates | undefined
  /** Longest time for load, save or run, in milliseconds. Default: the app's handlerTimeoutMs. */
  readonly timeoutMs?: number | undefined
  /** Keys of queries whose cached answers this command makes old, as the `key` of the query builds them. They fall before the outcome goes out. Where only the decision knows them: accept(result, { invalidates }). */
  readonly invalidates?:
    | ((input: StandardSchemaV1.InferOutput<Schema>, from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>) => readonly string[])
    | undefined
}

export interface BatchHandlers<Input, H extends Handles, State, BatchDecision extends Decision, Caller = unknown> {
  /** Once per batch: reads what the whole batch needs to know. */
  readonly load: (batch: readonly Submitted<Input, Caller>[], databases: Databases<H>) => Promise<State> | State
  /**
   * Once per command, in order: accept or reject, and on accept move `state` on
   * for the commands that follow. Pure: no I/O, no clock, no randomness; reject
   * before the first change.
   */
  readonly decide: (state: State, input: Input, command: Submitted<Input, Caller>) => BatchDecision
  /** Once per batch that has an accepted command: writes all changes, as sets of rows. */
  readonly save: (
    state: State,
    accepted: readonly Applied<Input, ResultOf<BatchDecision>, Caller>[],
    databases: Databases<H>,
  ) => Promise<void> | void
}

export interface RunContext<Input, H extends Handles, Caller = unknown> extends Submitted<Input, Caller> {
  readonly databases: Databases<H>
  /** Aborts when the command has run out of time. */
  readonly signal: AbortSignal
}

export interface RunHandler<Input, H extends Handles, RunDecision extends Decision, Caller = unknown> {
  /** Runs one command; what it changed is undone when it rejects or throws. */
  readonly run: (context: RunContext<Input, H, Caller>) => Promise<RunDecision> | RunDecision
}

/** What `run` gets when its command declares `tables`. */
export interface TableContext<Input, H extends Handles, T extends Tables, Caller = unknown> extends RunContext<Input, H, Caller> {
  readonly tables: TableWriters<T>
}

export type ResultOf<MaybeAccepted> = MaybeAccepted extends Accepted<infer Result> ? Result : never
export type CodeOf<MaybeRejected> = MaybeRejected extends Rejected<infer Code> ? Code : never

/** A command as an app registers it. The type parameters carry its input, result and rejection codes. */
export interface Command<Name extends string = string, Input = never, Output = unknown, Result = unknown, Code extends string = string> {
  readonly kind: 'command'
  readonly name: Name
  readonly options: CommandOptions<StandardSchemaV1<Input, Output>, Handles>
  readonly handlers: BatchHandlers<Output, Handles, unknown, Decision> | RunHandler<Output, Handles, Decision>
  /** Types only; never present. */
  readonly types?: { readonly input: Input; readonly output: Output; readonly result: Result; readonly code: Code }
  /** Never present: so the compiler names the kind when a command stands among the queries. */
  readonly definition?: unknown
}

/** Any command, whatever its types. */
// biome-ignore lint/suspicious/noExplicitAny: the one place where the types of a command are forgotten
export type AnyCommand = Command<string, any, any, any, any>

const namePattern = /^[a-z][a-z0-9]*(?:[._-][a-z0-9]+)*$/

/** Whether a command, a query or an app can be called so. */
export const isName = (name: string): boolean => name.length <= 64 && namePattern.test(name)

/** What a caller hears who names a command that is not among the `known` ones. */
export function unknownCommand(name: string, known: readonly string[]): HeadraceError {
  const suggestion = nearestWord(name, known)
  return new HeadraceError(
    'command-unknown',
    `There is no command ${JSON.stringify(name.slice(0, 80))}${suggestion === null ? '' : `; did you mean '${suggestion}'?`}`,
  )
}

export function checkName(what: string, name: string): void {
  if (typeof name !== 'string' || !isName(name)) {
    throw new HeadraceError(
      'app-invalid',
      `The ${what} name ${JSON.stringify(name)} is not valid: use up to 64 lower-case letters and digits, with dots, dashes or underscores between them.`,
    )
  }
}

/**
 * Defines a command, with `load`, `decide` and `save` or with `run`.
 *
 * Throws 'app-invalid' when the definition is not complete.
 */
export function command<
  const Name extends string,
  Schema extends StandardSchemaV1,
  State,
  HandlerDecision extends Decision,
  H extends Handles = Record<never, DatabaseHandle>,
  CallerSchema extends StandardSchemaV1 = StandardSchemaV1,
  Code extends string = never,
  T extends Tables = Record<never, never>,
>(
  name: Name,
  // One signature: of two, the compiler tells what is wrong with either, and buries a missing key.
  definition: CommandOptions<Schema, H, CallerSchema, Code, T> &
    (
      | (BatchHandlers<StandardSchemaV1.InferOutput<Schema>, H, State, HandlerDecision, StandardSchemaV1.InferOutput<CallerSchema>> & {
          readonly run?: undefined
        })
      | {
          /** Runs one command. Its writes take effect only if it returns `accept()`. */
          readonly run: (
            context: TableContext<StandardSchemaV1.InferOutput<Schema>, H, T, StandardSchemaV1.InferOutput<CallerSchema>>,
          ) => Promise<HandlerDecision> | HandlerDecision
          readonly load?: undefined
        }
    ),
): Command<
  Name,
  StandardSchemaV1.InferInput<Schema>,
  StandardSchemaV1.InferOutput<Schema>,
  ResultOf<HandlerDecision>,
  CodeOf<HandlerDecision> | NoInfer<Code>
>
export function command(
  name: string,
  definition: CommandOptions<StandardSchemaV1, Handles> &
    Optional<BatchHandlers<unknown, Handles, unknown, Decision> & { readonly run: (context: never) => unknown }>,
): AnyCommand {
  checkName('command', name)
  const { load, decide, save, run, ...options } = definition
  checkNames(`command '${name}'`, options, commandOptionNames)
  if (typeof options.input?.['~standard']?.validate !== 'function') {
    throw new HeadraceError(
      'app-invalid',
      `Command '${name}' has no input schema. Set input to a Standard Schema, such as z.object({ … }).`,
    )
  }
  if (typeof options.key !== 'function') {
    throw new HeadraceError(
      'app-invalid',
      `Command '${name}' has no key. Add key: (input) => input.… to define which commands must stay in order.`,
    )
  }
  checkCommandOptions(name, options)
  checkTables(`command '${name}'`, options.tables)
  checkConstraints(name, options.constraints)
  for (const [handler, value] of Object.entries({ load, decide, save, run })) {
    if (value !== undefined && typeof value !== 'function')
      throw new HeadraceError('app-invalid', `The ${handler} of command '${name}' is not a function.`)
  }
  if (run !== undefined && load === undefined && decide === undefined && save === undefined) {
    return Object.freeze({
      kind: 'command',
      name,
      options: Object.freeze(options),
      handlers: { run } as RunHandler<unknown, Handles, Decision>,
    })
  }
  if (options.tables !== undefined)
    throw new HeadraceError(
      'app-invalid',
      `Command '${name}' declares tables, so it needs run. With load, decide and save, declare databases.`,
    )
  if (run === undefined && load !== undefined && decide !== undefined && save !== undefined) {
    return Object.freeze({ kind: 'command', name, options: Object.freeze(options), handlers: { load, decide, save } })
  }
  throw new HeadraceError('app-invalid', `Command '${name}' needs either run, or all of load, decide and save.`)
}

function checkCommandOptions(
  name: string,
  { caller, databases, retries, timeoutMs, onDeadLetter, priority, rates, invalidates }: Partial<CommandOptions<StandardSchemaV1, Handles>>,
): void {
  checkCaller(`command '${name}'`, caller)
  checkDatabases(`command '${name}'`, databases)
  if (retries !== undefined) checkInteger(`retries of command '${name}'`, retries, 0, retriesMax)
  if (timeoutMs !== undefined)
    checkInteger(`timeoutMs of command '${name}'`, timeoutMs, limitTable.handlerTimeoutMs.min, limitTable.handlerTimeoutMs.max)
  if (onDeadLetter !== undefined && onDeadLetter !== 'skip' && onDeadLetter !== 'block') {
    throw new HeadraceError(
      'option-invalid',
      `onDeadLetter of command '${name}' must be 'skip' or 'block', not ${JSON.stringify(onDeadLetter)}.`,
    )
  }
  if (priority !== undefined && !Object.hasOwn(sharedPartitions, priority)) {
    const known = Object.keys(sharedPartitions).join(', ')
    throw new HeadraceError('option-invalid', `priority of command '${name}' must be one of ${known}, not ${JSON.stringify(priority)}.`)
  }
  checkRates(`command '${name}'`, rates)
  if (invalidates !== undefined && typeof invalidates !== 'function')
    throw new HeadraceError('option-invalid', `invalidates of command '${name}' must be a function.`)
}

function checkConstraints(name: string, constraints: unknown): void {
  if (constraints === undefined) return
  const isPlain = Object.prototype.toString.call(constraints) === '[object Object]'
  if (isPlain && Object.values(constraints as object).every((code) => typeof code === 'string' && code !== '')) return
  throw new HeadraceError(
    'option-invalid',
    `constraints of command '${name}' must have a rejection code for each name, such as { item_file_key: 'file-taken' }.`,
  )
}

/** Throws 'app-invalid' when something else than a schema was given. */
export function checkCaller(owner: string, schema: StandardSchemaV1 | undefined): void {
  if (schema === undefined || typeof schema?.['~standard']?.validate === 'function') return
  throw new HeadraceError('app-invalid', `The caller of ${owner} must be a Standard Schema, such as z.object({ … }).`)
}

/** Throws 'app-invalid' when something else than handles of databases was given. */
export function checkDatabases(owner: string, databases: Handles | undefined): void {
  if (databases === undefined) return
  for (const [name, handle] of Object.entries(databases)) {
    if ((handle as DatabaseHandle | null | undefined)?.kind !== 'database')
      throw new HeadraceError(
        'app-invalid',
        `'${name}' in the databases of ${owner} is not a database. Pass the value returned by sqlite('…') or a similar function.`,
      )
  }
}

/** Most tries of a command that fails alone. */
const retriesMax = 1_000

const commandOptionNames = [
  'input',
  'caller',
  'key',
  'tables',
  'databases',
  'constraints',
  'summary',
  'retries',
  'onDeadLetter',
  'priority',
  'rates',
  'timeoutMs',
  'invalidates',
]
