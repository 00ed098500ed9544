/**
 * Keeps the user variables of one scope from the next one. A scope is a command, a query's snapshot, or a single read. A
 * variable such as `@tenant` belongs to the session, and no rollback clears it. So after a scope whose statements or
 * stored programs may have assigned one, the variables are reset.
 *
 * A reset restores the originals, which are the values that a pool or `init_connect` has given the new session. MariaDB
 * lists a session's variables. On MySQL, their names come from the app's statements and the bodies of stored programs.
 */
import type { Connection, ConnectionState, RunOptions } from '../../../connections/mysql/connection.ts'
import { rowsOf } from '../../../connections/mysql/results.ts'
import type { MethodCall } from '../../sql/database-method-calls.ts'
import { readProgramBodies, readProgramFilter } from '../catalog/stored-programs.ts'
import type { QueryFunction } from '../system-tables/location.ts'
import { assignedBy, variableNamed, variablesIn } from './user-variables.ts'

/** How long the description of the stored programs is used before it is read again, in milliseconds. */
const programsTtlMs = 5_000

const listQuery = `select variable_name as name from information_schema.user_variables
  where variable_value is not null and variable_name not rlike '^(headrace_original_[0-9]+|had_(global|schema)_trigger_grant)$'`
const clearListedSql = `for listed in (${listQuery}) do
  execute immediate concat('set @\`', replace(listed.name, '\`', '\`\`'), '\` = null'); end for`

interface Programs {
  readonly mayRun: (call: MethodCall) => boolean
  /** The variables that the programs mention, sorted. Null if the server lists a session's variables. */
  readonly variables: readonly string[] | null
  readonly expiresAt: number
}

export class SessionVariables {
  /** The scope that may have assigned a variable since the last reset. */
  assigner: object | null = null
  #programs: Programs
  /** Maps a variable to the expression for its original. */
  readonly #originals: ReadonlyMap<string, string>
  readonly #assignedByApp = new Set<string>()

  constructor(programs: Programs, originals: ReadonlyMap<string, string>) {
    this.#programs = programs
    this.#originals = originals
  }

  /** Returns false if the programs now use other variables, whose originals this session may have lost. */
  adopt(programs: Programs): boolean {
    if (programs === this.#programs) return true
    if (String(programs.variables) !== String(this.#programs.variables)) return false
    // A program that was not known yet may have run.
    if (programs.variables?.length !== 0) this.assigner = programs
    this.#programs = programs
    return true
  }

  mayAssign(call: MethodCall): boolean {
    const { variables, mayRun } = this.#programs
    return variables?.length !== 0 && mayRun(call)
  }

  needsReset(scope: object): boolean {
    return this.assigner !== null && this.assigner !== scope
  }

  async reset(connection: Connection, options: RunOptions): Promise<void> {
    await connection.run(this.resetSql(), { ...options, shape: 'the reset of user variables' })
    this.assigner = null
    this.#assignedByApp.clear()
  }

  /** Records a call that is about to be sent. */
  record(call: MethodCall, scope: object): void {
    const names = assignedBy(call)
    for (const name of names) this.#assignedByApp.add(name)
    if (names.length > 0 || this.mayAssign(call)) this.assigner = scope
  }

  /** Returns one statement. */
  resetSql(): string {
    const names = new Set([...this.#assignedByApp, ...this.#originals.keys()])
    const restore = [...names].map((name) => `${name} = ${this.#originals.get(name) ?? 'null'}`).join(', ')
    if (this.#programs.variables !== null) return `set ${restore}`
    return `begin not atomic ${clearListedSql}; ${restore === '' ? '' : `set ${restore};`} end`
  }
}

const sessions = new WeakMap<ConnectionState, SessionVariables>()

/** The connection must come from `VariableGuard.acquire`. */
export const variablesOf = ({ state }: Connection): SessionVariables => sessions.get(state) as SessionVariables

/** Hands out the connections that run an app's calls, with their variables reset. */
export class VariableGuard {
  #programs: Programs | null = null

  async acquire(open: () => Promise<Connection>, options: RunOptions): Promise<Connection> {
    for (;;) {
      const connection = await open()
      let isUsable = false
      try {
        isUsable = await this.#prepare(connection, options)
        if (isUsable) return connection
      } finally {
        if (!isUsable) connection.destroy()
      }
    }
  }

  /** Returns false if the session must be replaced. */
  async #prepare(connection: Connection, options: RunOptions): Promise<boolean> {
    const query: QueryFunction = async (text) =>
      rowsOf((await connection.run(text, { ...options, shape: 'the stored programs and their variables' }))[0])
    if (this.#programs === null || performance.now() > this.#programs.expiresAt) this.#programs = await this.#readPrograms(query)
    const programs = this.#programs
    const session = sessions.get(connection.state) ?? new SessionVariables(programs, await saveOriginals(query, programs))
    sessions.set(connection.state, session)
    if (!session.adopt(programs)) return false
    if (session.assigner !== null) await session.reset(connection, options)
    return true
  }

  async #readPrograms(query: QueryFunction): Promise<Programs> {
    const variables = (await listsVariables(query)) ? null : [...new Set((await readProgramBodies(query)).flatMap(variablesIn))].sort()
    return { variables, mayRun: await readProgramFilter(query), expiresAt: performance.now() + programsTtlMs }
  }
}

/** MariaDB's list comes from a plugin, which can be turned off. */
export const listsVariables = async (query: QueryFunction): Promise<boolean> =>
  (await query("select 1 from information_schema.plugins where plugin_name = 'user_variables' and plugin_status = 'ACTIVE'")).length > 0

/** Copies the originals to further variables, which keeps their types. */
async function saveOriginals(query: QueryFunction, { variables }: Programs): Promise<Map<string, string>> {
  const names = variables ?? (await query(listQuery)).map(({ name }) => variableNamed(String(name)))
  const originals = new Map(names.map((name, index) => [name, `@headrace_original_${index}`]))
  if (originals.size > 0) await query(`set ${[...originals].map(([name, copy]) => `${copy} = ${name}`).join(', ')}`)
  return originals
}
