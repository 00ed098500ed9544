/** The type of options that may be left out. */

/** As `Partial`, and a member may be `undefined` under `exactOptionalPropertyTypes`, too: that means "not given". */
export type Optional<Members> = { [Name in keyof Members]?: Members[Name] | undefined }
