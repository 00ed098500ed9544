/** Refuses unknown options of the verbs, the same way on every engine. */
import { checkNames } from '../../std/options/bounds.ts'

/** `internal` are the options that only Headrace passes: see `Selecting`, `Inserting` and `Upserting`. */
function checkOf(verb: string, known: readonly string[], internal: readonly string[]): (options: object) => void {
  const accepted = [...known, ...internal]
  return (options) => checkNames(verb, options, known, accepted)
}

export const checkSelectOptions = checkOf('selectIn()', ['columns', 'lock'], ['keepsKeys', 'limit'])
export const checkInsertOptions = checkOf('insertMany()', ['onConflict', 'returning'], ['setsIdentity'])
export const checkUpsertOptions = checkOf('upsertMany()', ['add', 'insertOnly', 'returning'], ['setsIdentity'])
