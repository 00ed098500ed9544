/**
 * Implements `headrace migrate`: creates Headrace's tables on database servers, and checks for problems that would make
 * the app fail later.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ConnectOptions, Finding, FindingLevel, Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { sharedLocks } from '../../lock/postgres/sql.ts'
import { sharedQueueTables } from '../../queue/postgres/sql.ts'
import { pluralize } from '../../std/text/format.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import { addressOf, selectParticipants, resolveDatabases } from '../shell/database-arguments.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

export interface MigrateFlags {
  readonly url?: readonly string[]
  readonly only?: readonly string[]
  readonly print?: boolean
  readonly check?: boolean
  readonly schema?: string
}

interface MigrationResult {
  readonly name: string
  readonly engine: string
  readonly address: string | null
  readonly reached: boolean
  /** True if the migration succeeded. Null if the user requested only the checks (`--check`). */
  readonly migrated: boolean | null
  /** Sentences that describe what `--schema` has done to move Headrace's tables to another schema (in MySQL, another database). */
  readonly moved: readonly string[]
  readonly error: { readonly code: string; readonly message: string } | null
  readonly findings: readonly Finding[]
}

/** The error codes that mean that a database is unreachable. The checks are skipped after such an error, because they would fail too. */
const unreachableCodes: ReadonlySet<string> = new Set(['engine-unavailable', 'engine-timeout'])

/** Runs `headrace migrate`, and resolves with the exit code. */
export async function migrate(terminal: Terminal, flags: MigrateFlags, file: string | undefined): Promise<number> {
  const { app, participants, others } = await resolveDatabases(file, flags.url)
  const chosen = selectParticipants(participants, flags.only)
  const skipped = flags.only === undefined ? others.map(({ name, engine }) => ({ name, engine })) : []
  const connectOptions: ConnectOptions = { branchesMax: 1, app: app?.definition.name }
  if (flags.print === true) return printSql(terminal, chosen, connectOptions, skipped)
  // Migrate the databases one at a time, so that the user can follow the progress in the output.
  const databases: MigrationResult[] = []
  const hasHome = participants.some(({ name }) => name === app?.definition.home)
  for (const handle of chosen) {
    const result = await migrateOne(handle, connectOptions, flags, hasHome)
    databases.push(result)
    printResult(terminal, result)
  }
  for (const { name, engine } of skipped) terminal.print(`${terminal.style('bold', name)}  ${skippedMessage(engine)}`)
  const unreachable = databases.some(({ reached }) => !reached)
  const errors = databases.reduce((sum, { error, findings }) => sum + (error === null ? 0 : 1) + countByLevel(findings, 'error'), 0)
  const warnings = databases.reduce((sum, { findings }) => sum + countByLevel(findings, 'warning'), 0)
  terminal.printJson({ ok: errors === 0, errors, warnings, databases, skipped })
  if (chosen.length > 0) terminal.print()
  terminal.print(formatSummary(terminal, chosen.length, errors, warnings))
  return unreachable ? exitCodes.unavailable : errors > 0 ? exitCodes.failed : exitCodes.ok
}

/**
 * Migrates and checks one database. `asHome` is true if all of the app's database handles refer to this one database,
 * which is therefore the app's home.
 */
async function migrateOne(
  handle: ParticipantHandle,
  connectOptions: ConnectOptions,
  { check, schema }: MigrateFlags,
  asHome: boolean,
): Promise<MigrationResult> {
  const onlyCheck = check === true
  const identity = { name: handle.name, engine: handle.engine, address: addressOf(handle) }
  let participant: Participant | null = null
  let error: MigrationResult['error'] = null
  let moved: readonly string[] = []
  let findings: readonly Finding[] = []
  try {
    participant = await handle.connect(connectOptions)
    if (schema !== undefined) moved = await moveTables(participant, schema)
    if (!onlyCheck) await participant.migrate()
  } catch (failure) {
    error = describeError(failure)
  }
  let reached = participant !== null && !unreachableCodes.has(error?.code ?? '')
  if (participant !== null && reached) {
    const found = await participant.check(asHome)
    const connectionError = findConnectionError(found)
    reached = connectionError === null
    if (connectionError !== null) error ??= { code: 'engine-unavailable', message: connectionError }
    // If an unsupported engine made the migration fail, report the engine only once.
    else findings = found.filter(({ name, message }) => name !== 'engine' || message !== error?.message)
  }
  await participant?.close()
  return { ...identity, reached, migrated: onlyCheck ? null : error === null, moved, error, findings }
}

/** Moves Headrace's tables to `schema`. In PostgreSQL, the database's queue tables and lock tables are moved too. */
async function moveTables(participant: Participant, schema: string): Promise<string[]> {
  if (participant.engine === 'postgres')
    return (await (participant as Partial<PostgresParticipant>).move?.(schema, [sharedQueueTables, sharedLocks])) ?? []
  return (await participant.move?.(schema)) ?? []
}

/**
 * Returns the error message if the database check could not connect, and null otherwise. A check that cannot connect
 * reports the error as its only finding.
 */
function findConnectionError([only, ...more]: readonly Finding[]): string | null {
  if (only === undefined || more.length > 0 || only.level !== 'error') return null
  return only.name === 'connection' || only.name === 'reachable' ? only.message : null
}

function describeError(failure: unknown): { readonly code: string; readonly message: string } {
  if (!HeadraceError.is(failure)) throw failure
  return { code: failure.code, message: failure.message }
}

async function printSql(
  terminal: Terminal,
  chosen: readonly ParticipantHandle[],
  connectOptions: ConnectOptions,
  skipped: readonly { readonly name: string; readonly engine: string }[],
): Promise<number> {
  const databases = []
  for (const handle of chosen) {
    const participant = await handle.connect(connectOptions)
    databases.push({ name: handle.name, engine: handle.engine, sql: participant.migration() })
    await participant.close()
  }
  terminal.printJson({ databases, skipped })
  for (const { name, engine, sql } of terminal.json ? [] : databases) {
    terminal.print(`-- ${name} (${engine})`)
    terminal.printRaw(sql)
  }
  for (const { name, engine } of skipped) terminal.note(`${name}  ${skippedMessage(engine)}`)
  return exitCodes.ok
}

const skippedMessage = (engine: string): string =>
  engine === 'sqlite'
    ? 'SQLite: skipped, because the app creates its tables at startup'
    : `${engine}: skipped, because it needs no Headrace tables`

const countByLevel = (findings: readonly Finding[], level: FindingLevel): number => findings.filter((each) => each.level === level).length

const marks: Readonly<Record<FindingLevel, readonly ['green' | 'yellow' | 'red', string]>> = {
  ok: ['green', '✓'],
  warning: ['yellow', '!'],
  error: ['red', '✗'],
}

function printResult(terminal: Terminal, { name, engine, address, migrated, moved, error, findings }: MigrationResult): void {
  terminal.print(
    `${terminal.style('bold', name)}  ${terminal.style('dim', [engine, address].filter((part) => part !== null).join(' at '))}`,
  )
  const lines: { level: FindingLevel; check: string; found: string; remedy?: string | undefined }[] = []
  for (const found of moved) lines.push({ level: 'ok', check: 'move', found })
  if (error !== null) lines.push({ level: 'error', check: migrated === null ? 'check' : 'migrate', found: error.message })
  else if (migrated === true) lines.push({ level: 'ok', check: 'migrate', found: 'The tables exist and are up to date.' })
  for (const finding of findings) lines.push({ level: finding.level, check: finding.name, found: finding.message, remedy: finding.remedy })
  const rows = formatTable(lines.map(({ level, check, found }) => [terminal.style(...marks[level]), check, found]))
  lines.forEach(({ remedy }, index) => {
    terminal.print(rows[index])
    if (remedy !== undefined) terminal.print(`     ${terminal.style('dim', '→')} ${remedy}`)
  })
}

function formatSummary(terminal: Terminal, databases: number, errors: number, warnings: number): string {
  if (databases === 0) return 'No database is on a server, so there is nothing to do.'
  if (errors > 0) return terminal.style('red', [pluralize(errors, 'error'), pluralize(warnings, 'warning')].join(', '))
  if (warnings > 0) return terminal.style('yellow', pluralize(warnings, 'warning'))
  return terminal.style('green', 'No problems found.')
}
