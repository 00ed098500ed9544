/** A helper type for objects whose options may be omitted. */

/** Like `Partial`, but under `exactOptionalPropertyTypes` a member may also be `undefined`, which means that it was not given. */
export type Optional<Members> = { [Name in keyof Members]?: Members[Name] | undefined }
