/** Checks the arguments and the options of the database methods, in the same way on every engine. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkOptions, describeType, refuseExtraArguments } from '../../std/options/arguments.ts'
import type { CompiledQuery, Row, UpsertOptions } from '../contract.ts'

interface Rule {
  readonly expected: string
  isValid(value: unknown): boolean
}

const isColumnList = (value: unknown): boolean => Array.isArray(value) && value.every((each) => typeof each === 'string')
const columnList: Rule = { expected: "a list of columns, such as ['id']", isValid: isColumnList }
const boolean: Rule = { expected: 'true or false', isValid: (value) => typeof value === 'boolean' }
const onConflict: Rule = {
  expected: "'fail' or 'ignore'. To update rows, use upsertMany()",
  isValid: (value) => value === 'fail' || value === 'ignore',
}

const invalid = (message: string): HeadraceError => new HeadraceError('option-invalid', message)

/** `internal` lists the options that only Headrace itself passes. See `InternalSelectOptions`. */
function createOptionsCheck(
  method: string,
  rules: Readonly<Record<string, Rule>>,
  internal: readonly string[] = [],
): (options: object) => void {
  const documented = Object.keys(rules)
  const accepted = [...documented, ...internal]
  const entries = Object.entries(rules)
  return (options) => {
    checkOptions(method, options, documented, accepted)
    for (const [name, { expected, isValid }] of entries) {
      const value = (options as Record<string, unknown>)[name]
      if (value !== undefined && !isValid(value)) throw invalid(`The option ${name} of ${method} must be ${expected}.`)
    }
  }
}

export const checkSelectOptions = createOptionsCheck('selectIn()', { columns: columnList, lock: boolean }, [
  'isCount',
  'keepsKeys',
  'limit',
  'rowKey',
  'selections',
  'waitsForWriters',
  'isPrefetch',
])
export const checkInsertOptions = createOptionsCheck('insertMany()', { onConflict, returning: columnList }, ['schema'])
export const checkUpsertOptions = createOptionsCheck('upsertMany()', { add: columnList, insertOnly: columnList, returning: columnList }, [
  'locksRows',
  'schema',
])

/** If a misspelled name were ignored, the intended column would be overwritten. */
export function checkAddedColumns([row]: readonly Row[], { add }: UpsertOptions): void {
  const missing = row === undefined ? undefined : add?.find((column) => !Object.hasOwn(row, column))
  if (missing !== undefined)
    throw invalid(`The option add of upsertMany() names '${missing}', which the rows do not have. Correct or remove the name.`)
}

/** `signature` shows the correct call, as in 'addMany(table, key, rows)'. `list` is its rows or its values. */
export function checkTableCall(signature: string, table: unknown, list: unknown, extra: readonly unknown[]): void {
  if (typeof table !== 'string') throw invalid(`${signature} needs the name of a table, not ${describeType(table)}.`)
  if (!Array.isArray(list))
    throw invalid(`${signature} needs a list, not ${describeType(list)}. Write [value] for one value, or [...values] for a Set.`)
  refuseExtraArguments(signature, extra)
}

export function checkKeyedCall(signature: string, table: unknown, key: unknown, list: unknown, extra: readonly unknown[]): void {
  if (typeof key !== 'string' && !isColumnList(key))
    throw invalid(`${signature} needs a column or a list of columns, not ${describeType(key)}.`)
  checkTableCall(signature, table, list, extra)
}

export function checkCompositeKeys(columns: readonly string[], keys: readonly unknown[]): void {
  if (!keys.every((key) => Array.isArray(key) && key.length === columns.length))
    throw invalid(`With a list of columns, each key must be a list with one value for each column: [${columns.join(', ')}].`)
}

export function checkTemplate(parts: unknown): void {
  if (!Array.isArray(parts)) throw invalid('sql is a template tag. Write sql`select …` without parentheses, or use run({ sql, params }).')
}

export function checkCompiledQuery(query: CompiledQuery, extra: readonly unknown[]): void {
  if (typeof query?.sql !== 'string' || !Array.isArray('parameters' in query ? query.parameters : query.params))
    throw invalid("run(query) needs { sql, params }. Pass the result of Kysely's compile() or of Drizzle's toSQL().")
  refuseExtraArguments('run(query)', extra)
}
