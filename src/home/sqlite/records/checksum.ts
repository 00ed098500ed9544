/** Rows of Headrace are kept as text with a checksum, so that damage is noticed, and never taken for data. */
import { crc32 } from 'node:zlib'
import { HeadraceError } from '../../../std/errors/errors.ts'

/** A value as it is kept: its JSON text and the checksum of that. `seed` is where it stands: it is true only there. */
export function withChecksum(value: unknown, seed = 0): [text: string, crc: number] {
  const text = JSON.stringify(value)
  return [text, crc32(text, seed >>> 0)]
}

export const isChecksumValid = (text: string, crc: number, seed: number): boolean => crc32(text, seed >>> 0) === crc

/** The value of a text that was sealed. `what` names it in the error: 'data-corrupt'. */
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

/** `sqliteCause`: the error of SQLite, where SQLite has found the damage. Its details and cause are kept. */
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
