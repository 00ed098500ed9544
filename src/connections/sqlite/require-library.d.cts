/** Returns the exports of `@photostructure/sqlite`. */
export function requireLibrary(): unknown
