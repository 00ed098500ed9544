/**
 * Keeps the user variables of one scope from the next one. A scope is a command, a query's snapshot, or a single read. A
 * variable such as `@tenant` belongs to the session, and no rollback clears it. So after a scope whose statements or
 * stored programs may have assigned one, the variables are reset.
 *
 * A reset restores the originals, which are the values that a pool or `init_connect` has given the new session. It takes
 * the names from the server's list of the session's variables. If the account cannot read that list, they come from the
 * app's statements and from the bodies of stored programs. A reset also restores some settings, which a program may change.
 */
import { type Connection, type ConnectionState, type RunOptions, runAll } from '../../../connections/mysql/connection.ts'
import { rowsOf } from '../../../connections/mysql/results.ts'
import type { TableCall } from '../../sql/database-method-calls.ts'
import { type ProgramFilter, readProgramBodies, readProgramFilter } from '../catalog/stored-programs.ts'
import { clearingStatements, findVariableList, readVariableList, unsetValue, variableValuesQuery } from '../catalog/variable-list.ts'
import type { QueryFunction } from '../system-tables/location.ts'
import { mayCallRoutine } from './raw-sql.ts'
import { assignedBy, variableNamed, variablesIn } from './user-variables.ts'

/** How long the description of the stored programs is used before it is read again, in milliseconds. */
const programsTtlMs = 5_000

/** Matches a statement whose result would change if another statement were sent before it. */
const readsLastResult = /\b(?:row_count|found_rows)\s*\(|^\W*get\b|@@[\w.]*(?:warning|error)_count/i
const writeKeyword = /\b(?:insert|replace|update|delete)\b/i

/** The settings that change results, and that every account may set. The server itself restores the SQL mode after a program. */
const settings = `time_zone foreign_key_checks unique_checks sql_select_limit sql_auto_is_null group_concat_max_len
  div_precision_increment lc_time_names default_week_format`
  .split(/\s+/)
  .map((name) => `@@session.${name}`)

interface Programs {
  readonly mayRun: ProgramFilter
  readonly isMariadb: boolean
  /** The result of `findVariableList`. */
  readonly list: string | null
  /** The variables that the programs mention, sorted. Empty if there is a list. */
  readonly variables: readonly string[]
  readonly expiresAt: number
}

export class SessionVariables {
  /** The scope that may have assigned a variable since the last reset. */
  assigner: object | null = null
  #programs: Programs
  readonly #multiStatements: boolean
  /** Maps a variable or a setting to the expression for its original. */
  readonly #originals = new Map<string, string>()

  constructor(programs: Programs, multiStatements: boolean) {
    this.#programs = programs
    this.#multiStatements = multiStatements
  }

  /** Returns false if the programs now use other variables, whose originals this session may have lost. */
  adopt(programs: Programs): boolean {
    if (programs === this.#programs) return true
    if (programs.list !== this.#programs.list || String(programs.variables) !== String(this.#programs.variables)) return false
    // A program that was not known yet may have run.
    this.assigner = programs
    this.#programs = programs
    return true
  }

  mayAssign({ method, table }: TableCall): boolean {
    return this.#programs.mayRun(table, method !== 'selectIn' && method !== 'selectKeys')
  }

  /** Call this with the `words` of an app's statement, before it is sent. */
  async record(words: string, scope: object, connection: Connection, options: RunOptions): Promise<void> {
    const { list, mayRun, isMariadb } = this.#programs
    const names = assignedBy(words)
    if (list === null && names.length > 0 && !readsLastResult.test(words)) await this.saveOriginals(names, connection, options)
    for (const name of names) if (!this.#originals.has(name)) this.#originals.set(name, unsetValue(isMariadb))
    if (names.length > 0 || mayCallRoutine(words) || mayRun(words, writeKeyword.test(words))) this.assigner = scope
  }

  /** Copies the values to further variables on the server, which keeps their types. */
  async saveOriginals(names: readonly string[], connection: Connection, options: RunOptions): Promise<void> {
    const unsaved = [...new Set(names)].filter((name) => !this.#originals.has(name))
    if (unsaved.length === 0) return
    const copies = unsaved.map((name, index) => [name, `@headrace_original_${this.#originals.size + index}`] as const)
    const statements = [
      `set ${copies.map(([name, copy]) => `${copy} = ${name}`).join(', ')}`,
      `select concat(${copies.map(([, copy]) => `if(${copy} is null, 'y', 'n')`).join(', ')}) as is_unset`,
    ]
    const isUnset = String(rowsOf((await runAll(connection, statements, this.#multiStatements, options))[1])[0]?.['is_unset'])
    for (const [index, [name, copy]] of copies.entries())
      this.#originals.set(name, isUnset[index] === 'y' ? unsetValue(this.#programs.isMariadb) : copy)
  }

  /** Returns a text that changes with the variables that a stored program may assign. */
  async readAssigned(connection: Connection, options: RunOptions): Promise<string> {
    const { list, variables } = this.#programs
    if (this.assigner === null || (list === null && variables.length === 0)) return ''
    const text = list === null ? `select ${variables.map((name) => `hex(${name})`).join()}` : variableValuesQuery(list)
    return JSON.stringify(rowsOf((await connection.run(text, { ...options, shape: 'the values of user variables' }))[0]))
  }

  needsReset(scope: object): boolean {
    return this.assigner !== null && this.assigner !== scope
  }

  async reset(connection: Connection, options: RunOptions): Promise<void> {
    await runAll(connection, this.resetStatements(), this.#multiStatements, { ...options, shape: 'the reset of user variables' })
    this.assigner = null
  }

  resetStatements(): string[] {
    const { list, isMariadb } = this.#programs
    // The server may take two names for the same variable. The value that was saved first is then the original.
    const assignments = [...this.#originals].reverse().map(([name, original]) => `${name} = ${original}`)
    return [...(list === null ? [] : clearingStatements(list, isMariadb)), `set ${assignments.join(', ')}`]
  }
}

const sessions = new WeakMap<ConnectionState, SessionVariables>()

/** The connection must come from `VariableGuard.acquire`. */
export const variablesOf = ({ state }: Connection): SessionVariables => sessions.get(state) as SessionVariables

/** Hands out the connections that run an app's calls, with their variables reset. */
export class VariableGuard {
  readonly #multiStatements: boolean
  readonly #isMariadb: () => boolean
  #programs: Programs | null = null

  constructor(multiStatements: boolean, isMariadb: () => boolean) {
    this.#multiStatements = multiStatements
    this.#isMariadb = isMariadb
  }

  async acquire(open: () => Promise<Connection>, options: RunOptions): Promise<Connection> {
    for (;;) {
      const connection = await open()
      let isUsable = false
      try {
        isUsable = await this.#prepare(connection, { ...options, shape: 'the stored programs and their variables' })
        if (isUsable) return connection
      } finally {
        if (!isUsable) connection.destroy()
      }
    }
  }

  /** Returns false if the session must be replaced. */
  async #prepare(connection: Connection, options: RunOptions): Promise<boolean> {
    const query: QueryFunction = async (text) => rowsOf((await connection.run(text, options))[0])
    let session = sessions.get(connection.state)
    // A setting that a program has left could cut the following results short.
    if (session?.assigner != null) await session.reset(connection, options)
    if (this.#programs === null || performance.now() > this.#programs.expiresAt)
      this.#programs = await readPrograms(query, this.#isMariadb())
    const programs = this.#programs
    if (session === undefined) {
      session = new SessionVariables(programs, this.#multiStatements)
      const names = programs.list === null ? programs.variables : (await readVariableList(query, programs.list)).map(variableNamed)
      await session.saveOriginals([...settings, ...names], connection, options)
      sessions.set(connection.state, session)
    }
    if (!session.adopt(programs)) return false
    if (session.assigner !== null) await session.reset(connection, options)
    return true
  }
}

async function readPrograms(query: QueryFunction, isMariadb: boolean): Promise<Programs> {
  const list = await findVariableList(query, isMariadb)
  const variables = list === null ? [...new Set((await readProgramBodies(query)).flatMap(variablesIn))].sort() : []
  return { isMariadb, list, variables, mayRun: await readProgramFilter(query), expiresAt: performance.now() + programsTtlMs }
}
