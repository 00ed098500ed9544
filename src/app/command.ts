/**
 * The API for defining commands. A command is one kind of write, and has one of three forms:
 *
 * - `run` with `tables`: Headrace batches the reads and writes of all such commands (see `table.ts`).
 * - `run` with `databases`: the commands run one at a time in the batch's transaction. Each command runs inside a
 *   savepoint, so a rejection undoes only the changes of that command.
 * - `load`, `decide` and `save`: `load` and `save` run once per batch. `decide` runs once per command, in order of
 *   position within each key.
 */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { checkBoolean, checkNames, checkInteger } from '../std/options/bounds.ts'
import type { Database, DatabaseHandle } from '../databases/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { nearestWord } from '../std/text/nearest-word.ts'
import { type MessageHeaders, type Priority, sharedPartitions } from '../components/queue/contract.ts'
import type { Optional } from '../std/options/optional-members-type.ts'
import type { Received } from '../std/json/received-type.ts'
import { checkOptions, describeType, refuseExtraArguments } from '../std/options/arguments.ts'
import { findUnknownName } from '../std/options/option-names.ts'
import type { FollowUps, RoutedCancel } from './follow-up.ts'
import { limitTable } from './options.ts'
import { type Perform, type PerformError, performLimitsOf, type PerformOptions } from './perform.ts'
import { checkPartitionBy } from './routing.ts'
import { checkRates, type Rates } from './rate-limits.ts'
import { checkTables, databasesIn, type Tables, type TableWriters } from './table.ts'

export interface Accepted<Result> {
  readonly accepted: true
  readonly result: Result
  /** The events to publish. They are published if and only if the command commits. */
  readonly events?: readonly EmittedEvent[]
  /** The cache keys of the query results that the command invalidates. */
  readonly invalidates?: readonly string[]
  readonly send?: FollowUps | undefined
  /** The items of the option `cancel` that are plain names, and the items that have a routing value. */
  readonly cancel?: readonly string[] | undefined
  readonly routedCancels?: readonly RoutedCancel[] | undefined
}

export interface EmittedEvent {
  /** The topic to publish the event to. The app must declare the topic in `events`. */
  readonly topic: string
  /** The event's payload, which can be any value that JSON can represent. */
  readonly message: unknown
  /** The ordering key. Events with the same topic and key are published in order. Default: the command's key. */
  readonly key?: string | undefined
  /** Message headers, such as CloudEvents attributes. The names are lowercase and the values are strings. */
  readonly headers?: MessageHeaders | undefined
}

export interface AcceptOptions {
  readonly emit?: readonly EmittedEvent[] | undefined
  /** The cache keys of the query results to invalidate, if they cannot be computed from the input alone. */
  readonly invalidates?: readonly string[] | undefined
  /**
   * The commands to send, now or later, each described by `followUp`.
   *
   * ```ts
   * return accept(null, {
   *   send: [followUp(charge, { order: id }), followUp(expire, { order: id }, { afterMs: 600_000 })],
   * })
   * ```
   *
   * The follow-ups are sent if and only if this command commits.
   */
  readonly send?: FollowUps | undefined
  /**
   * The names of the follow-ups to remove.
   *
   * ```ts
   * // The follow-up was sent with the option `name`.
   * tables.orders.update(id, { state: 'paid' })
   * return accept(null, { cancel: [`expire:${id}`] })
   * ```
   *
   * The follow-ups are removed before `send` takes effect. An unused name is ignored. A plain name reaches only this command's
   * partition. For a follow-up with another routing value, pass `{ name, routingValue }`.
   */
  readonly cancel?: readonly (string | RoutedCancel)[] | undefined
}

const acceptOptionNames = ['emit', 'invalidates', 'send', 'cancel']

export interface Rejected<Code extends string> {
  readonly accepted: false
  readonly code: Code
  readonly detail: string | undefined
  /** Exists only for type inference, which tells a rejection from similar data by it. The property is never set at run time. */
  readonly rejectionTypes?: undefined
}
export type Decision = Accepted<unknown> | Rejected<string>

/**
 * Accepts the command, so that its changes take effect.
 *
 * ```ts
 * if (await tables.orders.get(id)) return accept() // the result is null
 * tables.orders.insert({ id, ...input, state: 'open' })
 * return accept({ order: id }, { emit: [{ topic: 'order.placed', message: { id } }] })
 * ```
 *
 * `result` is stored in the outcome as JSON. The events in `emit` are published after the command has committed. The app
 * must declare their topics in `events`. Throws 'option-unknown' or 'option-invalid'.
 */
export function accept(): Accepted<null>
export function accept<Result>(result: Result, options?: AcceptOptions): Accepted<Result>
export function accept(result: unknown = null, options?: AcceptOptions, ...extra: unknown[]): Accepted<unknown> {
  refuseExtraArguments('accept(result, options)', extra)
  if (options === undefined) {
    if (isAcceptOptions(result))
      throw new HeadraceError(
        'option-invalid',
        'accept() got its options in the place of the result. Write accept(null, options), or accept(result, {}) if this is the result.',
      )
    return { accepted: true, result }
  }
  checkOptions('accept()', options, acceptOptionNames)
  const { emit = [], invalidates = [], send, cancel } = options
  if (send === undefined && cancel === undefined) return { accepted: true, result, events: emit, invalidates }
  return {
    accepted: true,
    result,
    events: emit,
    invalidates,
    send: typeof send === 'function' ? (send() ?? null) : send,
    ...splitCancels(cancel),
  }
}

const isRouted = (cancel: string | RoutedCancel): cancel is RoutedCancel => typeof cancel === 'object' && cancel !== null

/** An invalid value is passed on, and is reported together with invalid follow-ups. */
function splitCancels(cancel: AcceptOptions['cancel']): Pick<Accepted<unknown>, 'cancel' | 'routedCancels'> {
  if (!Array.isArray(cancel) || !cancel.some(isRouted)) return { cancel: cancel as Accepted<unknown>['cancel'] }
  return { cancel: cancel.filter((each) => !isRouted(each)), routedCancels: cancel.filter(isRouted) }
}

/** A result may have fields such as `send: true`, so the values must look like options too. */
function isAcceptOptions(result: unknown): boolean {
  if (typeof result !== 'object' || result === null) return false
  const { emit, invalidates, send } = result as AcceptOptions
  const sendsFollowUp = typeof send === 'function' || send?.[0]?.kind === 'follow-up'
  const hasOption = sendsFollowUp || Array.isArray(invalidates) || emit?.[0]?.topic !== undefined
  return hasOption && findUnknownName(result, acceptOptionNames) === undefined
}

/** The symbol is registered, so that two copies of the package in one process agree. */
const rejectionMark = Symbol.for('headrace.rejection')

/** Returns true only for a value that `reject` has returned, and not for data of the same shape. */
export const isRejection = (value: unknown): value is Rejected<string> =>
  typeof value === 'object' && value !== null && Object.hasOwn(value, rejectionMark)

/**
 * Rejects a command or a query because of a business rule.
 *
 * ```ts
 * const item = await tables.stock.get(input.sku)
 * if (item === null) return reject('sku-unknown')
 * if (item.units < input.units) return reject('sold-out', `Only ${item.units} are left.`)
 * ```
 *
 * Of a command, only the outcome is stored. `code` is meant for programs, and `detail` is a message for people. Throws
 * 'option-invalid'.
 */
export function reject<Code extends string>(code: Code, detail?: string): Rejected<Code>
export function reject(code: string, detail?: string, ...extra: unknown[]): Rejected<string> {
  refuseExtraArguments('reject(code, detail)', extra)
  // A number, an error or a list of strings has a readable text.
  if (typeof detail === 'object' && `${detail}`.includes('[object '))
    throw new HeadraceError(
      'option-invalid',
      `The detail of reject() must be a string, not ${describeType(detail)}. Use JSON.stringify() for data. A rejection takes no options.`,
    )
  return Object.defineProperty({ accepted: false as const, code, detail }, rejectionMark, { value: true })
}

/** The identity of the client that sent a command or a query. */
export interface Identity<Caller = unknown> {
  /** The scope of ids and outcomes. A tenant cannot read the outcomes of another tenant. */
  readonly tenant: string
  /** The data that the app's `identify` returned, parsed by the `caller` schema. Null if there is none. */
  readonly caller: Caller
}

export interface Submitted<Input, Caller = unknown> extends Identity<Caller> {
  readonly input: Input
  /** The command id that the caller sent (the Idempotency-Key header). It is unique per tenant and command name. */
  readonly id: string
  readonly key: string
  /**
   * A sequence number that increases with every command of the app. It is suitable as a version number for the rows
   * that the command writes. With partitions, it is unique in the app, and increases only within a partition.
   */
  readonly position: number
  /** When the command was accepted, in milliseconds since 1970. `decide` can use this time instead of a clock. */
  readonly acceptedAt: number
  /**
   * For a follow-up or a scheduled command, the time for which it was sent, in milliseconds since the Unix epoch. The
   * command may be applied later than that. Undefined if a caller sent the command.
   */
  readonly dueAt?: number | undefined
}

export interface Applied<Input, Result, Caller = unknown> extends Submitted<Input, Caller> {
  readonly result: Result
}

export type Handles = Readonly<Record<string, DatabaseHandle>>
export type Databases<H extends Handles> = { readonly [K in keyof H]: Database }

export type OnDeadLetter = 'skip' | 'block'

export interface CommandOptions<
  Schema extends StandardSchemaV1,
  H extends Handles,
  CallerSchema extends StandardSchemaV1 = StandardSchemaV1,
  Code extends string = string,
  T extends Tables = Tables,
> {
  /** The schema of the input. Any Standard Schema works, such as a zod, valibot or arktype schema. */
  readonly input: Schema
  /**
   * Restricts who may send the command. The caller data from the app's `identify` must match this schema, or the
   * request is refused with 401 or 403. Default: every caller is allowed.
   */
  readonly caller?: CallerSchema | undefined
  /**
   * Returns the command's ordering key, 1 to 512 bytes long.
   *
   * ```ts
   * // The orders of one product are applied in order of arrival.
   * // The second parameter has the `tenant` and the `caller`.
   * key: ({ sku }) => sku,
   * ```
   *
   * Commands with the same key are applied strictly in order.
   */
  readonly key: (input: StandardSchemaV1.InferOutput<Schema>, from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>) => string | number
  /**
   * Selects the command's partition: 'tenant' for the caller's tenant, or the name of a top-level field of the input.
   * With a field, the key must be the field's value, or begin with that value and a slash. Default: `partitionBy` of the app.
   */
  readonly partitionBy?: string | undefined
  /** The tables that `run` reads and writes. A command with only tables is batched, and `run` may be repeated. */
  readonly tables?: T | undefined
  /** The databases for arbitrary SQL. Commands with `databases` and `run` run one at a time across the whole app. */
  readonly databases?: H | undefined
  /**
   * The tables that the command may change by SQL, triggers or cascades. Without this list, such a command
   * invalidates every live query on its databases. `[]` promises that it changes rows only through `tables`.
   */
  readonly writes?: readonly Tables[string][] | undefined
  /**
   * Maps database constraint names to rejection codes, as in `{ item_file_key: 'file-taken' }`. A name may contain one
   * `*`, which matches any text.
   *
   * A command that violates an unlisted constraint immediately becomes a dead letter. The dead letter's message names
   * the constraint.
   */
  readonly constraints?: Readonly<Record<string, Code>> | undefined
  /** If true, only a follow-up or a schedule can send the command. A command with `perform` is always internal. */
  readonly internal?: boolean | undefined
  /** The timeout, the retries and the limits of `perform`. */
  readonly performOptions?: PerformOptions | undefined
  /** A one-line description of the command for /openapi.json. */
  readonly summary?: string | undefined
  /**
   * How many times a command that fails on its own is retried before it becomes a dead letter. A command is never
   * retried if a database refuses its data. Maximum: 1000. Default: 3.
   */
  readonly retries?: number | undefined
  /** What the key's later commands do after a dead letter: 'skip' applies them, and 'block' parks them. Default: 'skip'. */
  readonly onDeadLetter?: OnDeadLetter | undefined
  /**
   * What follows if the command is rejected as a follow-up or a scheduled command, where no caller sees the rejection:
   * 'skip' only counts and lists it, and 'dead-letter' keeps the command for an operator. Default: 'skip'.
   */
  readonly onRejected?: 'skip' | 'dead-letter' | undefined
  /**
   * The command's priority during an overload. When commands arrive faster than they can be written, those with a low
   * priority are refused first. The priority does not change the order of commands. Default: 'normal'.
   */
  readonly priority?: Priority | undefined
  /** Rate limits for this command. They apply in addition to the app's rate limits. */
  readonly rates?: Rates | undefined
  /** The timeout for `load`, `save` or `run`, in milliseconds. Default: the app's `handlerTimeoutMs`. */
  readonly timeoutMs?: number | undefined
  /**
   * Returns the cache keys that this command invalidates, in the same form as the query's `key` function returns them.
   *
   * ```ts
   * // The query that counts the orders returns the same text from its `key`.
   * invalidates: ({ sku }) => [`sold:${sku}`],
   * ```
   *
   * The cached results are dropped before the outcome is sent. If the keys depend on what the handler decides, use
   * `accept(result, { invalidates })`.
   */
  readonly invalidates?:
    | ((input: StandardSchemaV1.InferOutput<Schema>, from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>) => readonly string[])
    | undefined
}

export interface BatchHandlers<Input, H extends Handles, State, BatchDecision extends Decision, Caller = unknown> {
  /**
   * Reads the state that all commands in the batch need.
   *
   * ```ts
   * async load(batch, { shop }) {
   *   const skus = batch.map(({ input }) => input.sku)
   *   const rows = await shop.selectIn<{ sku: string; units: number }>('stock', 'sku', skus)
   *   return new Map(rows.map(({ sku, units }) => [sku, units]))
   * },
   * ```
   *
   * Called once per batch.
   */
  readonly load: (batch: readonly Submitted<Input, Caller>[], databases: Databases<H>) => Promise<State> | State
  /**
   * Accepts or rejects one command.
   *
   * ```ts
   * decide(unitsBySku, { sku, units }) {
   *   const left = (unitsBySku.get(sku) ?? 0) - units
   *   if (left < 0) return reject('sold-out')
   *   unitsBySku.set(sku, left)
   *   return accept({ left })
   * },
   * ```
   *
   * Called once per command, in order. When it accepts a command, it updates `state` for the commands that follow.
   *
   * The function must be pure: no I/O, no clock and no randomness. It must not change `state` before it rejects a
   * command.
   */
  readonly decide: (state: State, input: Input, command: Submitted<Input, Caller>) => BatchDecision
  /**
   * Writes all changes of the batch, as sets of rows.
   *
   * ```ts
   * async save(unitsBySku, accepted, { shop }) {
   *   const skus = new Set(accepted.map(({ input }) => input.sku))
   *   const rows = [...skus].map((sku) => ({ sku, units: unitsBySku.get(sku) ?? 0 }))
   *   await shop.updateMany('stock', 'sku', rows)
   * },
   * ```
   *
   * Called once per batch, if at least one command was accepted.
   */
  readonly save: (
    state: State,
    accepted: readonly Applied<Input, ResultOf<BatchDecision>, Caller>[],
    databases: Databases<H>,
  ) => Promise<void> | void
}

export interface RunContext<Input, H extends Handles, Caller = unknown> extends Submitted<Input, Caller> {
  readonly databases: Databases<H>
  /** Aborts when the command exceeds its timeout. */
  readonly signal: AbortSignal
}

export interface RunHandler<Input, H extends Handles, RunDecision extends Decision, Caller = unknown> {
  /**
   * Runs one command.
   *
   * ```ts
   * async run({ input: { sku, units }, databases: { shop } }) {
   *   await shop.sql`update stock set units = units + ${units} where sku = ${sku}`
   *   return accept()
   * },
   * ```
   *
   * The command's changes are rolled back if the function rejects the command or throws.
   */
  readonly run: (context: RunContext<Input, H, Caller>) => Promise<RunDecision> | RunDecision
}

/** The argument of `run` for a command that declares `tables`. */
export interface TableContext<Input, H extends Handles, T extends Tables, Caller = unknown> extends RunContext<Input, H, Caller> {
  readonly tables: TableWriters<T>
}

export type ResultOf<MaybeAccepted> = MaybeAccepted extends Accepted<infer Result> ? Result : never
export type CodeOf<MaybeRejected> = MaybeRejected extends Rejected<infer Code> ? Code : never

/** A command definition that can be registered in an app. */
export interface Command<Name extends string = string, Input = never, Output = unknown, Result = unknown, Code extends string = string> {
  readonly kind: 'command'
  readonly name: Name
  readonly options: CommandOptions<StandardSchemaV1<Input, Output>, Handles>
  readonly handlers: BatchHandlers<Output, Handles, unknown, Decision> | RunHandler<Output, Handles, Decision>
  readonly perform?: Perform<Output, unknown> | undefined
  /** True if the command has `onPerformFailed`. `handlers.run` calls it in place of `run` if its argument has `error`. */
  readonly handlesPerformFailure?: boolean | undefined
  /** Exists only for type inference. The property is never set at run time. */
  readonly types?: { readonly input: Input; readonly output: Output; readonly result: Result; readonly code: Code }
  /** Never set. It makes the compiler's error point to `kind` when a command is listed among the queries. */
  readonly definition?: unknown
}

/** Marks the type of a command that callers cannot send. `Performed` is the result type of its `perform`. */
export interface InternalCommand<Performed = unknown> {
  /** Exists only for type inference. The property is never set at run time. */
  readonly internalTypes: { readonly performed: Performed }
}

export const isInternal = ({ options, perform }: AnyCommand): boolean => options.internal === true || perform !== undefined

export const publicNamesOf = (commands: ReadonlyMap<string, AnyCommand>): string[] =>
  [...commands.values()].filter((command) => !isInternal(command)).map(({ name }) => name)

// biome-ignore lint/suspicious/noExplicitAny: the one place where the types of a command are forgotten
export type AnyCommand = Command<string, any, any, any, any>

const namePattern = /^[a-z][a-z0-9]*(?:[._-][a-z0-9]+)*$/

/** The rule applies to the names of commands, queries and apps. */
export const isName = (name: string): boolean => name.length <= 64 && namePattern.test(name)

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
 * The result type of `perform` for a command that has none. TypeScript also infers it if `run` is written first, so the
 * name of its property, which the error message shows, is the remedy.
 */
export interface NotPerformed {
  readonly writePerformAboveRun: true
}

/** The second condition covers a `perform` that returns `any`, or that never returns. */
type HasPerform<Performed> = [Performed] extends [NotPerformed] ? (keyof Performed extends keyof NotPerformed ? false : true) : true

type PerformedContext<Performed> =
  HasPerform<Performed> extends true
    ? {
        /** The result of `perform`, as it was stored. */
        readonly performed: Received<Performed>
      }
    : unknown

/**
 * Defines a command, which is one kind of write.
 *
 * ```ts
 * const buy = command('order.buy', {
 *   input: z.object({ sku: z.string(), units: z.int().positive() }),
 *   key: ({ sku }) => sku, // commands with the same key are applied in order
 *   tables: { stock },
 *   async run({ input: { sku, units }, tables: { stock } }) {
 *     const item = await stock.get(sku)
 *     if (item === null || item.units < units) return reject('sold-out')
 *     stock.add(sku, { units: -units })
 *     return accept({ left: item.units - units })
 *   },
 * })
 * ```
 *
 * Don't write the type parameters. They are all inferred: the input from its schema, and the result and the rejection
 * codes from what the handler returns.
 *
 * A command has `input`, `key`, and one of these forms:
 *
 * - `run` with `tables`, which is the usual form. Headrace batches the reads and writes.
 * - `run` with `databases`, for any SQL or an ORM. These commands run one at a time in the whole app.
 * - `load`, `decide` and `save` with `databases`, to batch SQL by hand.
 *
 * The name has up to 64 lower-case letters and digits, with dots, dashes or underscores between them. Throws
 * 'app-invalid' if the definition is incomplete, and 'option-unknown' or 'option-invalid' for a bad option.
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
  Internal extends boolean = false,
  Performed = NotPerformed,
>(
  name: Name,
  // This is one signature with a union instead of two overloads. With overloads, the compiler reports the errors of both, and a
  // missing `key` is hard to find among them.
  definition: CommandOptions<Schema, H, CallerSchema, Code, T> & {
    readonly internal?: Internal | undefined
    /**
     * Calls an outside service before `run`, outside of any batch.
     *
     * ```ts
     * async perform({ id, input, signal }) {
     *   const headers = { 'idempotency-key': id }
     *   const body = JSON.stringify(input)
     *   const response = await fetch(paymentsUrl, { method: 'POST', headers, body, signal })
     *   if (response.status === 402) return { paid: false }
     *   if (!response.ok) throw new Error(await response.text()) // the call is retried
     *   return { paid: true }
     * },
     * run({ input, performed, tables: { orders } }) {
     *   orders.update(input.order, { state: performed.paid ? 'paid' : 'unpaid' })
     *   return accept()
     * },
     * ```
     *
     * The call may be repeated, always with the same `id`. Write `perform` above `run`, so that TypeScript can infer
     * the type of `performed`.
     */
    readonly perform?: Perform<StandardSchemaV1.InferOutput<Schema>, Performed, StandardSchemaV1.InferOutput<CallerSchema>> | undefined
    /**
     * Runs once in place of `run` when `perform` has used its attempts or has given up, and follows the rules of `run`.
     *
     * ```ts
     * onPerformFailed({ input, error, tables: { orders } }) {
     *   orders.update(input.order, { state: 'unpaid' })
     *   return accept({ reason: error.message })
     * },
     * ```
     *
     * The service may have done the work nevertheless. Without this handler, the command becomes a dead letter.
     */
    readonly onPerformFailed?:
      | ((
          context: TableContext<StandardSchemaV1.InferOutput<Schema>, H, T, StandardSchemaV1.InferOutput<CallerSchema>> & {
            readonly error: PerformError
          },
        ) => Promise<Decision> | Decision)
      | undefined
  } & (
      | (BatchHandlers<StandardSchemaV1.InferOutput<Schema>, H, State, HandlerDecision, StandardSchemaV1.InferOutput<CallerSchema>> & {
          readonly run?: undefined
        })
      | {
          /**
           * Runs one command.
           *
           * ```ts
           * async run({ id, input, tables: { stock, orders } }) {
           *   const item = await stock.get(input.sku)
           *   if (item === null || item.units < input.units) return reject('sold-out')
           *   stock.add(input.sku, { units: -input.units })
           *   orders.insert({ id, ...input, state: 'open' })
           *   return accept({ order: id })
           * },
           * ```
           *
           * Its writes take effect only if it returns `accept()`. The function may be called several times, so it must
           * have no effect outside its tables and databases. To call a service, send a follow-up that has `perform`.
           */
          readonly run: (
            context: TableContext<StandardSchemaV1.InferOutput<Schema>, H, T, StandardSchemaV1.InferOutput<CallerSchema>> &
              PerformedContext<Performed>,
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
> &
  (HasPerform<Performed> extends true ? InternalCommand<Performed> : [Internal] extends [true] ? InternalCommand : unknown)
export function command(
  name: string,
  definition: CommandOptions<StandardSchemaV1, Handles> &
    Optional<
      BatchHandlers<unknown, Handles, unknown, Decision> & {
        readonly run: (context: never) => unknown
        readonly perform: Perform<never, unknown, never>
        readonly onPerformFailed: (context: never) => unknown
      }
    >,
): AnyCommand {
  checkName('command', name)
  const { load, decide, save, run, perform, onPerformFailed, ...options } = definition
  checkNames(`command '${name}'`, options, [...commandOptionNames, 'perform', 'onPerformFailed'])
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
  checkPartitionBy(`command '${name}'`, options.partitionBy)
  checkTables(`command '${name}'`, options.tables)
  checkWrites(name, options)
  checkConstraints(name, options.constraints)
  for (const [handler, value] of Object.entries({ load, decide, save, run, perform, onPerformFailed })) {
    if (value !== undefined && typeof value !== 'function')
      throw new HeadraceError('app-invalid', `The ${handler} of command '${name}' is not a function.`)
  }
  checkPerform(name, options, perform !== undefined, run !== undefined, onPerformFailed !== undefined)
  if (run !== undefined && load === undefined && decide === undefined && save === undefined) {
    // A step of a flow often uses no database. As a table command, it shares the round trips of the other steps.
    if ((perform !== undefined || options.internal === true) && options.databases === undefined) options.tables ??= {}
    const runEither = (context: object): unknown => ('error' in context ? onPerformFailed : run)?.(context as never)
    return Object.freeze({
      kind: 'command',
      name,
      options: Object.freeze(options),
      handlers: { run: onPerformFailed === undefined ? run : runEither } as RunHandler<unknown, Handles, Decision>,
      ...(onPerformFailed !== undefined && { handlesPerformFailure: true }),
      ...(perform !== undefined && { perform: perform as Perform<unknown, unknown> }),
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
  {
    caller,
    databases,
    retries,
    timeoutMs,
    onDeadLetter,
    onRejected,
    priority,
    rates,
    invalidates,
  }: Partial<CommandOptions<StandardSchemaV1, Handles>>,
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
  if (onRejected !== undefined && onRejected !== 'skip' && onRejected !== 'dead-letter')
    throw new HeadraceError(
      'option-invalid',
      `onRejected of command '${name}' must be 'skip' or 'dead-letter', not ${JSON.stringify(onRejected)}.`,
    )
  if (priority !== undefined && !Object.hasOwn(sharedPartitions, priority)) {
    const known = Object.keys(sharedPartitions).join(', ')
    throw new HeadraceError('option-invalid', `priority of command '${name}' must be one of ${known}, not ${JSON.stringify(priority)}.`)
  }
  checkRates(`command '${name}'`, rates)
  if (invalidates !== undefined && typeof invalidates !== 'function')
    throw new HeadraceError('option-invalid', `invalidates of command '${name}' must be a function.`)
}

function checkPerform(
  name: string,
  { internal, performOptions }: Partial<CommandOptions<StandardSchemaV1, Handles>>,
  hasPerform: boolean,
  hasRun: boolean,
  handlesFailure: boolean,
): void {
  const refuse = (problem: string): never => {
    throw new HeadraceError('app-invalid', `Command '${name}' ${problem}`)
  }
  if (internal !== undefined) checkBoolean(`internal of command '${name}'`, internal)
  if (!hasPerform && performOptions !== undefined) refuse('has performOptions, but no perform.')
  if (!hasPerform && handlesFailure) refuse('has onPerformFailed, but no perform.')
  if (hasPerform && !hasRun) refuse('has perform, so it needs run, which receives the result as performed.')
  if (hasPerform && internal === false)
    refuse('has perform, so callers cannot send it. Remove internal: false, and send it as a follow-up.')
  performLimitsOf(name, performOptions)
}

function checkWrites(name: string, options: Partial<CommandOptions<StandardSchemaV1, Handles>>): void {
  const { writes = [] } = options
  if (!Array.isArray(writes) || writes.some((each) => each?.kind !== 'table'))
    throw new HeadraceError('option-invalid', `writes of command '${name}' must be a list of tables, such as [table(shop, 'orders')].`)
  const other = writes.find(({ database }) => !databasesIn(options).some((each) => each.name === database.name))
  if (other !== undefined)
    throw new HeadraceError(
      'app-invalid',
      `Command '${name}' lists the table '${other.name}' in writes, but does not use its database '${other.database.name}'.`,
    )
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

export function checkCaller(owner: string, schema: StandardSchemaV1 | undefined): void {
  if (schema === undefined || typeof schema?.['~standard']?.validate === 'function') return
  throw new HeadraceError('app-invalid', `The caller of ${owner} must be a Standard Schema, such as z.object({ … }).`)
}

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

const retriesMax = 1_000

const commandOptionNames = [
  'input',
  'caller',
  'key',
  'partitionBy',
  'tables',
  'databases',
  'writes',
  'constraints',
  'internal',
  'performOptions',
  'summary',
  'retries',
  'onDeadLetter',
  'onRejected',
  'priority',
  'rates',
  'timeoutMs',
  'invalidates',
]
