/**
 * Makes the compiler refuse `undefined` as the value of a column. An optional property always accepts it, unless a
 * project sets `exactOptionalPropertyTypes`. So a method infers two types from its argument: `Given` has its properties,
 * and `Value` is the union of their types.
 *
 * `Given` is a mapped copy, so that it also has known properties if the argument's type is a type parameter. It is checked
 * only if `Value` includes `undefined`, because the check turns off the compiler's report of unknown properties.
 *
 * An argument such as `Partial<R>`, where `R` is a type parameter, cannot be checked, and passes. Only such an argument
 * infers a third type, `Generic`, which is then `R`.
 */
import type { SqlValue } from '../databases/contract.ts'

/** An object of the type `Columns`, none of whose required properties may be `undefined`. */
export type Defined<Columns, Given, Value, Generic> = Columns &
  ([undefined, unknown extends Value ? 'untyped' : 'typed'] extends [Value, 'typed']
    ? WithoutUndefined<Given> | MappedOver<NoInfer<Generic>>
    : unknown) &
  InferredFrom<Given, { [Column in keyof Given]: Given[Column] }> &
  InferredFrom<Value, { readonly [column: string]: Value }> &
  InferredFrom<Generic, { [Column in keyof Generic as Column]: unknown }>

/** Like `Defined`, for conditions. A comparison must also have an operator, and no operand may be `undefined`. */
export type DefinedConditions<Conditions, R, Given, Value, Generic> = Defined<Conditions, Given, Value, Generic> &
  ([unknown extends Value ? never : Incomplete<Value>] extends [never]
    ? unknown
    : CompleteComparisons<R, Given> | MappedOver<NoInfer<Generic>>)

/** The members of `Value` that are objects without a value, or with a value that may be `undefined`. */
type Incomplete<Value> = Value extends SqlValue | undefined
  ? never
  : [Value[keyof Value]] extends [undefined]
    ? Value
    : Value extends WithoutUndefined<Value>
      ? never
      : Value

type CompleteComparisons<R, Given> = {
  readonly [Column in keyof Given as string extends Column ? never : Column]:
    | SqlValue
    | undefined
    | R[Column & keyof R]
    | Complete<Given[Column]>
}

type Complete<Value> = Value extends SqlValue | undefined ? never : [keyof Value] extends [never] ? never : WithoutUndefined<Value>

/** Is `never` if `Generic` is `never`. */
type MappedOver<Generic> = { readonly [Column in keyof Generic]?: unknown }

/** Lets the compiler infer `T` from `Pattern`, without requiring `Pattern`. */
type InferredFrom<T, Pattern> = [T] extends [unknown] ? unknown : Pattern

/** An optional property passes, because it is usually absent. So does an index signature. */
type WithoutUndefined<Given> = {
  readonly [Column in keyof Given as string extends Column ? never : Column]:
    | NonNullable<unknown>
    | null
    | (Record<never, never> extends Pick<Given, Column> ? undefined : never)
}
