/** Rows of Headrace are kept as text with a checksum, so that damage is noticed, and never taken for data. */
import { crc32 } from 'node:zlib'
import { HeadraceError } from '../../../std/errors/errors.ts'

/** A value as it is kept: its JSON text and the checksum of that. `place` is where it stands: it is true only there. */
export function sealed(value: unknown, place = 0): [text: string, crc: number] {
  const text = JSON.stringify(value)
  return [text, crc32(text, place >>> 0)]
}

export const isSealed = (text: string, crc: number, place: number): boolean => crc32(text, place >>> 0) === crc

/** The value of a text that was sealed. `what` names it in the error: 'data-corrupt'. */
export function unsealed<T>(file: { readonly name: string; readonly path: string }, what: string, text: string, crc: number, place = 0): T {
  if (!isSealed(text, crc, place)) throw damaged(file, `${what} has a wrong checksum`)
  return JSON.parse(text) as T
}

/** `found`: the error of SQLite, where SQLite has found the damage. Its details and cause are kept. */
export function damaged(
  { name, path }: { readonly name: string; readonly path: string },
  why: string,
  found?: HeadraceError,
): HeadraceError {
  return new HeadraceError('data-corrupt', `SQLite '${name}' (${path}) is damaged: ${why}. Restore the file from a backup.`, {
    details: { ...found?.details, database: name, path },
    ...(found && { cause: found.cause }),
  })
}
