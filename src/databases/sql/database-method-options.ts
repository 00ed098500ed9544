/** Rejects unknown options of the database methods, in the same way on every engine. */
import { checkNames } from '../../std/options/bounds.ts'

/** `internal` lists the options that only Headrace itself passes. See `InternalSelectOptions`. */
function createOptionsCheck(method: string, documented: readonly string[], internal: readonly string[] = []): (options: object) => void {
  const accepted = [...documented, ...internal]
  return (options) => checkNames(method, options, documented, accepted)
}

export const checkSelectOptions = createOptionsCheck('selectIn()', ['columns', 'lock'], ['keepsKeys', 'limit'])
export const checkInsertOptions = createOptionsCheck('insertMany()', ['onConflict', 'returning'])
export const checkUpsertOptions = createOptionsCheck('upsertMany()', ['add', 'insertOnly', 'returning'])
