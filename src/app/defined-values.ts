/**
 * Makes the compiler refuse `undefined` as the value of a column. An optional property always accepts it, unless a
 * project sets `exactOptionalPropertyTypes`. So a method infers two types from its argument: `Given` has its properties,
 * and `Value` is the union of their types.
 *
 * `Given` is a mapped copy, so that it also has known properties if the argument's type is a type parameter. It is checked
 * only if `Value` includes `undefined`, because the check turns off the compiler's report of unknown properties.
 */

/** An object of the type `Columns`, none of whose required properties may be `undefined`. */
export type Defined<Columns, Given, Value> = Columns &
  ([undefined, unknown extends Value ? 'untyped' : 'typed'] extends [Value, 'typed'] ? WithoutUndefined<Given> : unknown) &
  InferredFrom<Given, { [Column in keyof Given]: Given[Column] }> &
  InferredFrom<Value, { readonly [column: string]: Value }>

/** Lets the compiler infer `T` from `Pattern`, without requiring `Pattern`. */
type InferredFrom<T, Pattern> = [T] extends [unknown] ? unknown : Pattern

/** An optional property passes, because it is usually absent. So does an index signature. */
type WithoutUndefined<Given> = {
  readonly [Column in keyof Given as string extends Column ? never : Column]:
    | NonNullable<unknown>
    | null
    | (Record<never, never> extends Pick<Given, Column> ? undefined : never)
}
