/** The type of a value that was sent or stored as JSON. */

/** The type of a value after a round trip through JSON. A `Date` becomes a string, and functions are dropped. */
export type Received<Value> = unknown extends Value
  ? Value
  : Value extends { toJSON(): infer Text }
    ? Text
    : Value extends string | number | boolean | null | undefined
      ? Value
      : Value extends (...args: never[]) => unknown
        ? never
        : { readonly [Key in keyof Value]: Received<Value[Key]> }
