/** The values and rows of every database engine. `databases/contract.ts` exports them for the folders above it. */

export type SqlValue = string | number | bigint | boolean | null | Uint8Array | Date

/** A row, keyed by column name. Integers beyond 2^53 are returned as bigint, and blobs as Uint8Array. */
export type Row = Readonly<Record<string, SqlValue>>
