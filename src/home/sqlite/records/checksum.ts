/** Headrace stores its rows as text with a checksum, so that a damaged row is detected and never used as valid data. */
import { crc32 } from 'node:zlib'
import { HeadraceError } from '../../../std/errors/errors.ts'

/** Returns the JSON text and its checksum. `seed` identifies the row, so that the checksum is valid only in that row. */
export function withChecksum(value: unknown, seed = 0): [text: string, crc: number] {
  const text = JSON.stringify(value)
  return [text, crc32(text, seed >>> 0)]
}

export const isChecksumValid = (text: string, crc: number, seed: number): boolean => crc32(text, seed >>> 0) === crc

/** Reverses `withChecksum`. Throws 'data-corrupt' if the checksum is wrong. `what` names the value in the message. */
export function parseChecked<T>(
  file: { readonly name: string; readonly path: string },
  what: string,
  text: string,
  crc: number,
  seed = 0,
): T {
  if (!isChecksumValid(text, crc, seed)) throw corruptFileError(file, `${what} has a wrong checksum`)
  return JSON.parse(text) as T
}

/** If SQLite detected the damage, pass its error as `sqliteCause` to preserve its details and cause. */
export function corruptFileError(
  { name, path }: { readonly name: string; readonly path: string },
  why: string,
  sqliteCause?: HeadraceError,
): HeadraceError {
  return new HeadraceError('data-corrupt', `SQLite '${name}' (${path}) is damaged: ${why}. Restore the file from a backup.`, {
    details: { ...sqliteCause?.details, database: name, path },
    ...(sqliteCause && { cause: sqliteCause.cause }),
  })
}
