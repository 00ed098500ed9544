/** The type of a client, from the type of an app: `order.buy` of the app is `client.order.buy`. */
import type { App, Outcome } from '../app/contract.ts'

export type HeaderFields = Readonly<Record<string, string>>

/** Header fields as `fetch` takes them: an object, a `Headers`, or a list of names and values. */
export type GivenHeaders =
  | Readonly<Record<string, string | undefined>>
  | readonly (readonly string[])[]
  | { forEach(each: (value: string, name: string) => void): void }

/** The fields, or a function that is asked for them before each call, within the time of that call. */
export type HeadersOption = GivenHeaders | (() => GivenHeaders | Promise<GivenHeaders>)

export interface CallOptions {
  /** Header fields of this call alone. They replace those of the client that have the same name. */
  readonly headers?: HeaderFields | undefined
  /** Ends the wait for the answer. A command that was sent may take effect all the same. */
  readonly signal?: AbortSignal | undefined
  /** Instead of the `timeoutMs` of the client. */
  readonly timeoutMs?: number | undefined
}

export interface CommandOptions extends CallOptions {
  /** Names the command: whatever comes again under the same id is applied once. 1 to 128 visible ASCII characters. Default: a new one. */
  readonly id?: string | undefined
}

/** What a call takes: these options, with `headers` in any form. In `CallOptions` itself, programs read them as an object. */
export type WithAnyHeaders<Options> = Omit<Options, 'headers'> & { readonly headers?: HeadersOption | undefined }

/** What is left of a value that went through JSON: a Date is a text, and functions are gone. */
export type Received<Value> = unknown extends Value
  ? Value
  : Value extends { toJSON(): infer Text }
    ? Text
    : Value extends string | number | boolean | null | undefined
      ? Value
      : Value extends (...args: never[]) => unknown
        ? never
        : { readonly [Key in keyof Value]: Received<Value[Key]> }

/** The types that a command or query carries. */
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
/** Calls by their names with dots, as objects within objects. A name may be a call and have others under it. */
type Tree<Calls> = {
  readonly [First in FirstWord<keyof Calls> & string]: (First extends keyof Calls ? Calls[First] : unknown) &
    Tree<{ [Name in keyof Calls as Name extends `${First}.${infer Rest}` ? Rest : never]: Calls[Name] }>
}

/** `client.order.buy(input)` for commands, `client.query.stock.left(input)` for queries. */
export type Client<Of extends App> =
  Of extends App<infer Commands, infer Queries>
    ? string extends Commands[number]['name']
      ? // biome-ignore lint/suspicious/noExplicitAny: of an app without types nothing is known
        any
      : Omit<Tree<{ [Call in Commands[number] as Call['name']]: CommandCall<Call> }>, 'query'> & {
          readonly query: Tree<{ [Call in Queries[number] as Call['name']]: QueryCall<Call> }>
        }
    : never
