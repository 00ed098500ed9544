/** The type of a query's result, which reaches every caller as JSON. */
import type { SqlValue } from '../databases/contract.ts'
import type { Rejected } from './command.ts'

type Json = string | number | boolean | null | undefined | readonly Json[] | { readonly [key: string]: Json }

/** Unlike the client's `Received`, it adds no `readonly`. A value that may be anything, or any SQL value, keeps its type. */
type Parsed<Value> = [SqlValue] extends [Value] ? Value : ParsedMember<Value>

type ParsedMember<Value> = Value extends Json
  ? Value
  : Value extends { toJSON(): infer Converted }
    ? Converted
    : Value extends Uint8Array
      ? Record<string, number>
      : Value extends (...args: never[]) => unknown
        ? undefined
        : { [Key in keyof Value]: Parsed<Value[Key]> }

type WithoutRejections<Loaded> = Loaded extends Rejected<string> ? ('rejectionTypes' extends keyof Loaded ? never : Loaded) : Loaded

/** What a caller receives if `load` returns `Loaded`: a `Date` becomes a string, and no result becomes null. */
export type QueryResult<Loaded> = ParsedResult<WithoutRejections<Loaded>>

type ParsedResult<Loaded> = [SqlValue] extends [Loaded]
  ? Loaded
  : // biome-ignore lint/suspicious/noConfusingVoidType: a load without a return statement has this type
    Loaded extends undefined | void
    ? null
    : Parsed<Loaded>
