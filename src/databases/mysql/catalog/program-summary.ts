/** Sums up what is known about a database's stored programs and their variables, for `methods/session-variables.ts`. */
import { variablesIn } from '../methods/user-variables.ts'
import type { QueryFunction } from '../system-tables/location.ts'
import type { SequenceReaders } from './sequence-readers.ts'
import { type ProgramFilters, programsVersionQuery, readProgramBodies, readProgramFilters } from './stored-programs.ts'
import { findVariableList, fitsMysqlList } from './variable-list.ts'

const programsTtlMs = 5_000

export interface Programs extends ProgramFilters {
  readonly isMariadb: boolean
  /** The result of `findVariableList`. */
  readonly list: string | null
  /** The variables that the programs mention, sorted, and the results of `programsVersionQuery`. Empty if there is a list. */
  readonly variables: readonly string[]
  readonly version: string
  readonly readOnlyVersion: string
  /** True if there is no list, and a procedure may build the name of a variable at run time. */
  readonly hasDynamicSql: boolean
  /** See `sequence-readers.ts`. */
  readonly readsLastNumber: boolean
  expiresAt: number
}

export async function readPrograms(query: QueryFunction, isMariadb: boolean, readers: SequenceReaders): Promise<Programs> {
  const mayList = isMariadb || (await readProgramBodies(query)).flatMap(variablesIn).every(fitsMysqlList)
  const list = mayList ? await findVariableList(query, isMariadb) : null
  // The versions come first, so that they cannot be newer than the rest.
  const readVersion = async (isReadOnly: boolean): Promise<string> =>
    list === null ? String((await query(programsVersionQuery(isReadOnly)))[0]?.['version']) : ''
  const [version, readOnlyVersion] = [await readVersion(false), await readVersion(true)]
  const bodies = list === null ? await readProgramBodies(query) : []
  const variables = [...new Set(bodies.flatMap(variablesIn))].sort()
  const hasDynamicSql = bodies.some((body) => /\bexecute\b/i.test(body))
  const readsLastNumber = isMariadb && (await readers.search(query)).hasReader
  const filters = await readProgramFilters(query)
  return {
    isMariadb,
    list,
    variables,
    version,
    readOnlyVersion,
    hasDynamicSql,
    readsLastNumber,
    ...filters,
    expiresAt: performance.now() + programsTtlMs,
  }
}
