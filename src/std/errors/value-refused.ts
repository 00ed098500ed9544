/** The error with which every SQL engine refuses a value. */
import { isDate } from 'node:util/types'
import { HeadraceError } from './errors.ts'

/** For a value that no database can store, such as undefined, NaN or a list. `where` names the column or the parameter. */
export function valueRefusedError(value: unknown, where: string): HeadraceError {
  const [kind, remedy] =
    value === undefined || typeof value === 'number'
      ? [String(value), 'use null for no value']
      : isDate(value)
        ? ['an invalid date', 'use null for no value']
        : [
            Array.isArray(value) ? 'a list' : `of type ${typeof value}`,
            'use a string, a number, a bigint, true, false, null, bytes or a date',
          ]
  return new HeadraceError('sql-failed', `The value for '${where}' is ${kind}: ${remedy}.`)
}
