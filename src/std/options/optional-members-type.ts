/** A helper type for objects whose options may be omitted. */

/**
 * Like `Partial`, but a member may also be set to `undefined` under `exactOptionalPropertyTypes`. The value `undefined`
 * means that the option was not given.
 */
export type Optional<Members> = { [Name in keyof Members]?: Members[Name] | undefined }
