/**
 * Keeps the user variables of one scope from the next one. A scope is a command, a query's snapshot, or a single read. A
 * variable such as `@tenant` belongs to the session, and no rollback clears it. So after a scope whose statements or
 * stored programs may have assigned one, the variables are reset.
 *
 * A reset restores the originals, which are the values that a pool or `init_connect` has given the new session. It takes
 * the names from the server's list of the session's variables. If the account cannot read that list, they come from the
 * app's statements and from the bodies of stored programs.
 */
import { type Connection, type ConnectionState, type RunOptions, runAll } from '../../../connections/mysql/connection.ts'
import { rowsOf } from '../../../connections/mysql/results.ts'
import type { MethodCall } from '../../sql/database-method-calls.ts'
import { readProgramBodies, readProgramFilter } from '../catalog/stored-programs.ts'
import { clearingStatements, findVariableList, readVariableList, unset } from '../catalog/variable-list.ts'
import type { QueryFunction } from '../system-tables/location.ts'
import { assignedBy, variableNamed, variablesIn } from './user-variables.ts'

/** How long the description of the stored programs is used before it is read again, in milliseconds. */
const programsTtlMs = 5_000

/** Matches a statement whose result would change if another statement were sent before it. */
const readsLastResult = /\b(?:row_count|found_rows|diagnostics|warning_count|error_count)\b/i

interface Programs {
  readonly mayRun: (call: MethodCall) => boolean
  /** The result of `findVariableList`. */
  readonly list: string | null
  /** The variables that the programs mention, sorted. Empty if there is a list. */
  readonly variables: readonly string[]
  readonly expiresAt: number
}

const mayUseVariables = ({ list, variables }: Programs): boolean => list !== null || variables.length > 0

export class SessionVariables {
  /** The scope that may have assigned a variable since the last reset. */
  assigner: object | null = null
  #programs: Programs
  readonly #multiStatements: boolean
  /** Maps a variable to the copy of its original. A copy on the server keeps the value's type. */
  readonly #copies = new Map<string, string>()

  constructor(programs: Programs, multiStatements: boolean) {
    this.#programs = programs
    this.#multiStatements = multiStatements
  }

  /** Returns false if the programs now use other variables, whose originals this session may have lost. */
  adopt(programs: Programs): boolean {
    if (programs === this.#programs) return true
    if (programs.list !== this.#programs.list || String(programs.variables) !== String(this.#programs.variables)) return false
    // A program that was not known yet may have run.
    if (mayUseVariables(programs)) this.assigner = programs
    this.#programs = programs
    return true
  }

  /** True if the call may run a stored program that assigns a variable. */
  mayAssign(call: MethodCall): boolean {
    return mayUseVariables(this.#programs) && this.#programs.mayRun(call)
  }

  /** Call this with the `words` of an app's statement, before it is sent. */
  async record(words: string, scope: object, connection: Connection, options: RunOptions): Promise<void> {
    const names = assignedBy(words)
    if (names.length === 0) return
    if (this.#programs.list === null && !readsLastResult.test(words)) await this.saveOriginals(names, connection, options)
    for (const name of names) if (!this.#copies.has(name)) this.#copies.set(name, unset)
    this.assigner = scope
  }

  async saveOriginals(names: readonly string[], connection: Connection, options: RunOptions): Promise<void> {
    const unsaved = [...new Set(names)].filter((name) => !this.#copies.has(name))
    if (unsaved.length === 0) return
    const copies = unsaved.map((name, index) => [name, `@headrace_original_${this.#copies.size + index}`] as const)
    await connection.run(`set ${copies.map(([name, copy]) => `${copy} = ${name}`).join(', ')}`, options)
    for (const [name, copy] of copies) this.#copies.set(name, copy)
  }

  needsReset(scope: object): boolean {
    return this.assigner !== null && this.assigner !== scope
  }

  async reset(connection: Connection, options: RunOptions): Promise<void> {
    await runAll(connection, this.resetStatements(), this.#multiStatements, { ...options, shape: 'the reset of user variables' })
    this.assigner = null
  }

  resetStatements(): string[] {
    const { list } = this.#programs
    // The server may take two names for the same variable. The earlier copy is then the original.
    const restore = [...this.#copies]
      .reverse()
      .map(([name, copy]) => `${name} = ${copy}`)
      .join(', ')
    return [...(list === null ? [] : clearingStatements(list)), ...(restore === '' ? [] : [`set ${restore}`])]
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
    if (this.#programs === null || performance.now() > this.#programs.expiresAt)
      this.#programs = await readPrograms(query, this.#isMariadb())
    const programs = this.#programs
    let session = sessions.get(connection.state)
    if (session === undefined) {
      session = new SessionVariables(programs, this.#multiStatements)
      const names = programs.list === null ? programs.variables : (await readVariableList(query, programs.list)).map(variableNamed)
      await session.saveOriginals(names, connection, options)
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
  return { list, variables, mayRun: await readProgramFilter(query), expiresAt: performance.now() + programsTtlMs }
}
