/**
 * Derives the type of a client from the type of an app. For example, the app's command `order.buy` becomes the method
 * `client.order.buy`.
 */
import type { App, Outcome } from '../process/app-contract.ts'
import type { Received } from '../std/json/received-type.ts'
import type { ClientError } from './error.ts'

export type HeaderFields = Readonly<Record<string, string>>

/** Headers in any form that `fetch` accepts: an object, a `Headers` instance, or a list of name-value pairs. */
export type GivenHeaders =
  | Readonly<Record<string, string | undefined>>
  | readonly (readonly string[])[]
  | { forEach(each: (value: string, name: string) => void): void }

/**
 * Headers, or a function that returns them. The function is called before each call, and its run time counts toward
 * that call's timeout.
 */
export type HeadersOption = GivenHeaders | (() => GivenHeaders | Promise<GivenHeaders>)

export interface CallOptions {
  /** Headers for this call only. They replace the client's headers with the same names. */
  readonly headers?: HeaderFields | undefined
  /** Aborts the wait for the response. A command that was already sent may still take effect. */
  readonly signal?: AbortSignal | undefined
  /** Overrides the client's `timeoutMs` for this call. */
  readonly timeoutMs?: number | undefined
}

export interface CommandOptions extends CallOptions {
  /**
   * The command's idempotency key. A command that is resent with the same id is applied only once. 1 to 128 visible
   * ASCII characters. Default: a newly generated id.
   */
  readonly id?: string | undefined
}

export interface WatchOptions {
  /** Headers that replace the client's headers with the same names. A function is called again before each reconnect. */
  readonly headers?: HeadersOption | undefined
  /** Ends the watch without an error. */
  readonly signal?: AbortSignal | undefined
  /** How long a loop waits for the first result, in milliseconds. Default: the client's `timeoutMs`. */
  readonly timeoutMs?: number | undefined
  /** Called with each error after which the watch reconnects. If the function throws, the watch ends with the same error. */
  readonly onError?: ((error: ClientError) => void) | undefined
  /** If true, the watch stays connected while its page is hidden. Default: false. */
  readonly whileHidden?: boolean | undefined
}

/**
 * The state of a watch. `result` is the newest result, and is current only while the status is 'live'. While the status
 * is 'connecting', `error` is the reason for the last retry. A watch that has 'ended' has an `error`, unless its signal aborted.
 */
export type WatchSnapshot<Result> =
  | { readonly status: 'live'; readonly result: Result; readonly error: undefined }
  | { readonly status: 'connecting' | 'ended'; readonly result: Result | undefined; readonly error: Error | undefined }

/** The results of a live query, as an async iterable and as a store. The store's functions need no `this`. */
export interface Watch<Result> extends AsyncGenerator<Result, void, undefined> {
  /**
   * Calls `listener` whenever the snapshot changes, and returns a function that unsubscribes.
   *
   * ```ts
   * const units = watch(client.query.stock.left, { sku: 'tea' })
   * const unsubscribe = units.subscribe(() => {
   *   const { status, result } = units.getSnapshot()
   *   if (status === 'live') console.log(`${result} left`)
   * })
   * ```
   *
   * The first listener starts the watch.
   */
  readonly subscribe: (listener: () => void) => () => void
  /** Returns the same object until the state changes. */
  readonly getSnapshot: () => WatchSnapshot<Result>
  /** Returns the state before the first result, for server rendering and hydration. */
  readonly getServerSnapshot: () => WatchSnapshot<Result>
}

/**
 * The given call options, but with `headers` in any supported form. `CallOptions` itself declares `headers` as a plain
 * object, because existing programs access it as a plain object.
 */
export type WithAnyHeaders<Options> = Omit<Options, 'headers'> & { readonly headers?: HeadersOption | undefined }

interface TypedCall {
  readonly name: string
  readonly types?: { readonly input: unknown; readonly result: unknown; readonly code?: string | undefined } | undefined
}
type TypesOf<Call extends TypedCall> = NonNullable<Call['types']>

type CommandCall<Call extends TypedCall> = (
  input: TypesOf<Call>['input'],
  options?: WithAnyHeaders<CommandOptions>,
) => Promise<Outcome<Received<TypesOf<Call>['result']>, NonNullable<TypesOf<Call>['code']>>>

type QueryCall<Call extends TypedCall> = (
  input: TypesOf<Call>['input'],
  options?: WithAnyHeaders<CallOptions>,
) => Promise<Received<TypesOf<Call>['result']>>

type FirstWord<Name> = Name extends `${infer First}.${string}` ? First : Name
/** Converts calls with dotted names into nested objects. A name can be callable and also contain further calls. */
type Tree<Calls> = {
  readonly [First in FirstWord<keyof Calls> & string]: (First extends keyof Calls ? Calls[First] : unknown) &
    Tree<{ [Name in keyof Calls as Name extends `${First}.${infer Rest}` ? Rest : never]: Calls[Name] }>
}

/**
 * The client of an app, with a method for each command, and a method under `query` for each query.
 *
 * ```ts
 * // A command that is resent with the same id is applied only once.
 * const outcome = await client.order.buy({ sku: 'tea', buyer: 'ann', units: 2 }, { id: 'basket-7' })
 * const units = await client.query.stock.left({ sku: 'tea' }, { timeoutMs: 2_000 })
 * ```
 *
 * A call throws a `ClientError` if it gets no outcome or result.
 */
export type Client<Of extends App> =
  Of extends App<infer Commands, infer Queries>
    ? string extends Commands[number]['name']
      ? // biome-ignore lint/suspicious/noExplicitAny: of an app without types nothing is known
        any
      : Omit<
          Tree<{
            [Call in Commands[number] as Call extends { readonly internalTypes: unknown } ? never : Call['name']]: CommandCall<Call>
          }>,
          'query'
        > & {
          readonly query: Tree<{
            [Call in Queries[number] as Call extends { readonly internalTypes: unknown } ? never : Call['name']]: QueryCall<Call>
          }>
        }
    : never
