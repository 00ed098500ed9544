/**
 * Implements `headrace migrate`: creates Headrace's tables on database servers, and checks for problems that would make
 * the app fail later. Then moves the app's home to PostgreSQL, if that is pending (home-move.ts), and migrates the
 * app's partitions (partition-homes.ts).
 */
import type { App } from '../../../process/app-contract.ts'
import type { HomeOptions } from '../../../home/contract.ts'
import { homeServerOf, isOnServer } from '../../../home/file-locations.ts'
import { refuseVanishedHome, stampedMigration, writeStamp } from '../../../home/postgres/vanished-tables.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { ConnectOptions, Finding, FindingLevel, Participant, ParticipantHandle } from '../../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../../databases/postgres/participant.ts'
import { sharedLocks } from '../../../components/lock/postgres/sql.ts'
import { sharedQueueTables } from '../../../components/queue/postgres/sql.ts'
import { pluralize } from '../../../std/text/format.ts'
import { confirmAction } from '../shell/confirm.ts'
import { exitCodes, usageError } from '../shell/exit-codes.ts'
import { homeNamesOf, homeOptionsOf, withChosenHome } from '../shell/app-home.ts'
import { addressOf, selectParticipants, resolveDatabases } from '../shell/database-arguments.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'
import type { MoveResult, MoveStep } from './home-move.ts'
import { layoutIn, migrateLayout, migratePartitions, type Target } from './partition-homes.ts'
import { startOverInFiles } from './start-over.ts'

export interface MigrateFlags {
  readonly url?: readonly string[]
  readonly only?: readonly string[]
  readonly print?: boolean
  readonly check?: boolean
  readonly schema?: string
  readonly data?: string
  readonly startOver?: boolean
  readonly yes?: boolean
}

interface MigrationResult {
  readonly name: string
  readonly engine: string
  readonly address: string | null
  /** The database's place in `urls`. Absent if the database is not a shard. */
  readonly shard?: number | undefined
  /** The number of partitions in the layout that the database had before this run. Absent if it had none. */
  readonly partitions?: number | undefined
  readonly reached: boolean
  /** True if the migration succeeded. Null if the user requested only the checks (`--check`). */
  readonly migrated: boolean | null
  /** Sentences that describe what `--schema` has done to move Headrace's tables. */
  readonly moved: readonly string[]
  readonly error: { readonly code: string; readonly message: string } | null
  readonly findings: readonly Finding[]
}

/** The checks are skipped after such an error, because they would fail too. */
const unreachableCodes: ReadonlySet<string> = new Set(['engine-unavailable', 'engine-timeout'])

export async function migrate(terminal: Terminal, flags: MigrateFlags, file: string | undefined): Promise<number> {
  const specified = await resolveDatabases(file, flags.url)
  const { app, participants, others } = specified
  const chosen = selectParticipants(participants, flags.only)
  const skipped = flags.only === undefined ? others.map(({ name, engine }) => ({ name, engine })) : []
  const connectOptions: ConnectOptions = { branchesMax: 1, app: app?.definition.name }
  const hasPartitions = app !== null && (app.definition.partitions ?? 1) > 1
  const targets = chosen.flatMap((handle): Target[] =>
    (handle.shards ?? [handle]).map((each, index) => ({ handle: each, shard: handle.shards && index })),
  )
  if (flags.print === true && (targets.length > chosen.length || (hasPartitions && chosen.length > 0)))
    throw usageError(
      '--print cannot be used with partitions, because their SQL depends on the layout that the database stores.',
      'Run headrace migrate without --print. To use a privileged account, add --url NAME=env:ADMIN_URL.',
    )
  if (flags.print === true) return printSql(terminal, chosen, connectOptions, skipped)
  const options = app === null ? null : withOnly(homeOptionsOf(app, specified, flags.data), chosen)
  if (flags.startOver === true) {
    const action = 'Replace each home that has lost tables with an empty home (a resent command is then applied twice)'
    if (!(await confirmAction(terminal, { action, yes: flags.yes }))) return exitCodes.failed
    if (app !== null && options !== null && flags.only === undefined) await startOverInFiles(app, options)
  }
  const homeNames = app === null || options === null ? [] : await findHomeNames(app, options)
  // Migrate the databases one at a time, so that the user can follow the progress in the output.
  const databases: MigrationResult[] = []
  for (const target of targets) {
    const result = await migrateOne(target, connectOptions, flags, target.shard !== undefined || homeNames.includes(target.handle.name))
    databases.push(result)
    printResult(terminal, result)
  }
  for (const { name, engine } of skipped) terminal.print(`${terminal.style('bold', name)}  ${skippedMessage(engine)}`)
  const home = app === null || options === null ? null : await moveHome(terminal, app, options, flags, databases)
  const isLayoutDue =
    countErrors(home === null ? [] : [home]) === 0 &&
    (hasPartitions || databases.some(({ name, partitions }) => partitions !== undefined && homeNames.includes(name)))
  const layout = await migrateAllPartitions(terminal, isLayoutDue ? app : null, targets, flags, databases)
  const results = [...databases, home, layout].filter((each) => each !== null)
  const unreachable =
    databases.some(({ reached }) => !reached) || [home, layout].some((each) => unreachableCodes.has(each?.error?.code ?? ''))
  const errors = countErrors(results)
  const warnings = results.reduce((sum, { findings }) => sum + countByLevel(findings, 'warning'), 0)
  terminal.printJson({ ok: errors === 0, errors, warnings, databases, skipped, ...(home && { home }), ...(layout && { layout }) })
  if (chosen.length > 0) terminal.print()
  const hasOnlyStartedOver = flags.startOver === true && chosen.length === 0
  terminal.print(
    hasOnlyStartedOver ? 'The next start creates the missing tables.' : formatSummary(terminal, chosen.length, errors, warnings),
  )
  return unreachable ? exitCodes.unavailable : errors > 0 ? exitCodes.failed : exitCodes.ok
}

/** Leaves out the servers that `--only` excludes, so that they are not contacted. */
function withOnly(options: HomeOptions, chosen: readonly ParticipantHandle[]): HomeOptions {
  return { ...options, databases: options.databases.filter((each) => !isOnServer(each) || chosen.includes(each)) }
}

/** Returns the names of the handles whose database is home. If home cannot be determined, the checks or the start report why. */
async function findHomeNames(app: App, options: HomeOptions): Promise<string[]> {
  return homeNamesOf(app, (await withChosenHome(app, options).catch(() => options)).home)
}

/** Moves home, or reports what keeps it from moving. Returns null if there is nothing to move or to report. */
async function moveHome(
  terminal: Terminal,
  { definition }: App,
  options: HomeOptions,
  { check, only }: MigrateFlags,
  databases: readonly MigrationResult[],
): Promise<MoveResult | null> {
  const handle = definition.namesHome === true ? homeServerOf(options) : undefined
  if (handle === undefined || databases.some(({ reached }) => !reached)) return null
  // Shards begin as new databases, and a home that has been divided into partitions has no file.
  if (handle.shards !== undefined || databases.some(({ name, partitions }) => name === handle.name && partitions !== undefined)) return null
  let postponed: MoveStep['postponed'] = null
  if (countErrors(databases) > 0) postponed = { level: 'error', remedy: 'Fix the errors above, stop the app, and run headrace migrate.' }
  if (check === true) postponed = { level: 'error', remedy: 'Stop the app, and run headrace migrate without --check.' }
  else if (only !== undefined) postponed = { level: 'warning', remedy: 'Stop the app, and run headrace migrate without --only.' }
  const { moveIfPending } = await import('./home-move.ts')
  const result = await moveIfPending(terminal, options, { postponed })
  if (result === null) return null
  terminal.print(`${terminal.style('bold', handle.name)}  ${terminal.style('dim', 'home of the app')}`)
  const { error, findings } = result
  printFindings(terminal, error === null ? findings : [{ name: 'move', level: 'error', message: error.message }])
  return result
}

/**
 * Returns null if there are no partitions to migrate. Without `app`, or while a shard has an error, the layout is neither
 * created nor compared, but the partitions of the other databases are still migrated.
 */
async function migrateAllPartitions(
  terminal: Terminal,
  app: App | null,
  targets: readonly Target[],
  { check = false, startOver = false }: MigrateFlags,
  databases: readonly MigrationResult[],
): Promise<Pick<MigrationResult, 'error' | 'findings'> | null> {
  const isUsable = (result: MigrationResult): boolean => countErrors([result]) === 0
  const isComplete = app !== null && targets.length > 0 && databases.every(isUsable)
  // Unless the app has shards, all of its handles refer to one database, which has one layout.
  const due = isComplete
    ? targets.filter(({ shard }, index) => shard !== undefined || index === 0)
    : targets.filter((_, index) => databases[index]?.partitions !== undefined && isUsable(databases[index]))
  if (due.length === 0) return null
  const findings: Finding[] = []
  let error: MigrationResult['error'] = null
  try {
    if (isComplete) findings.push(...(await migrateLayout(app.definition, due, check)))
    for (const target of due) findings.push(...(await migratePartitions(target, app?.name, check, startOver)))
  } catch (failure) {
    error = describeError(failure)
  }
  terminal.print(`${terminal.style('bold', due[0]?.handle.name ?? '')}  ${terminal.style('dim', 'partitions')}`)
  printFindings(terminal, error === null ? findings : [...findings, { name: 'layout', level: 'error', message: error.message }])
  return { error, findings }
}

/** Home needs other privileges than the other databases, and no prepared transactions. */
async function migrateOne(
  { handle, shard }: Target,
  connectOptions: ConnectOptions,
  { check, schema, startOver }: MigrateFlags,
  asHome: boolean,
): Promise<MigrationResult> {
  const onlyCheck = check === true
  const identity = { name: handle.name, engine: handle.engine, address: addressOf(handle), shard }
  let participant: Participant | null = null
  let error: MigrationResult['error'] = null
  let moved: readonly string[] = []
  let findings: readonly Finding[] = []
  let partitions: number | undefined
  try {
    participant = await handle.connect(connectOptions)
    if (schema !== undefined) moved = await moveTables(participant, schema)
    const postgres = handle.engine === 'postgres' ? (participant as PostgresParticipant) : null
    if (postgres !== null && startOver !== true) await refuseVanishedHome(postgres, handle.options['headraceSchema'])
    if (!onlyCheck) await participant.migrate()
    // Without an app, any database may be a home.
    if (postgres !== null && !onlyCheck && (asHome || connectOptions.app === undefined))
      await writeStamp(postgres, handle.options['headraceSchema'])
  } catch (failure) {
    error = describeError(failure)
  }
  let reached = participant !== null && !unreachableCodes.has(error?.code ?? '')
  if (participant !== null && reached) {
    const found = await participant.check(asHome)
    const connectionError = findConnectionError(found)
    reached = connectionError === null
    if (connectionError !== null) error ??= { code: 'engine-unavailable', message: connectionError }
    // The check would advise the migration that has just been refused.
    else if (error?.code === 'tables-vanished') findings = found.filter(({ name }) => name !== 'tables')
    // If an unsupported engine made the migration fail, report the engine only once.
    else findings = found.filter(({ name, message }) => name !== 'engine' || message !== error?.message)
    if (reached) partitions = (await layoutIn(participant))?.count
  }
  await participant?.close()
  return { ...identity, partitions, reached, migrated: onlyCheck ? null : error === null, moved, error, findings }
}

/** In PostgreSQL, the database's queue tables and lock tables are moved too. */
async function moveTables(participant: Participant, schema: string): Promise<string[]> {
  if ((await layoutIn(participant)) !== null)
    throw new HeadraceError(
      'option-invalid',
      `--schema cannot move the tables of an app with partitions, because its layout names their schemas. Leave --schema out, and set headraceSchema to '${(participant as PostgresParticipant).systemSchema.schema}' or not at all.`,
    )
  if (participant.engine === 'postgres')
    return (await (participant as Partial<PostgresParticipant>).move?.(schema, [sharedQueueTables, sharedLocks])) ?? []
  return (await participant.move?.(schema)) ?? []
}

/** A check that cannot connect reports the error as its only finding. */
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
    const { name, engine, options } = handle
    const sql =
      engine === 'postgres' ? stampedMigration(participant as PostgresParticipant, options['headraceSchema']) : participant.migration()
    databases.push({ name, engine, sql })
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

const countErrors = (results: readonly Pick<MigrationResult, 'error' | 'findings'>[]): number =>
  results.reduce((sum, { error, findings }) => sum + (error === null ? 0 : 1) + countByLevel(findings, 'error'), 0)

const marks: Readonly<Record<FindingLevel, readonly ['green' | 'yellow' | 'red', string]>> = {
  ok: ['green', '✓'],
  warning: ['yellow', '!'],
  error: ['red', '✗'],
}

function printResult(terminal: Terminal, { name, engine, address, shard, migrated, moved, error, findings }: MigrationResult): void {
  terminal.print(
    `${terminal.style('bold', shard === undefined ? name : `${name}, shard ${shard}`)}  ${terminal.style('dim', [engine, address].filter((part) => part !== null).join(' at '))}`,
  )
  const lines = moved.map((message): Finding => ({ level: 'ok', name: 'move', message }))
  if (error !== null) lines.push({ level: 'error', name: migrated === null ? 'check' : 'migrate', message: error.message })
  else if (migrated === true) lines.push({ level: 'ok', name: 'migrate', message: 'The tables exist and are up to date.' })
  printFindings(terminal, [...lines, ...findings])
}

function printFindings(terminal: Terminal, findings: readonly Finding[]): void {
  const rows = formatTable(findings.map(({ level, name, message }) => [terminal.style(...marks[level]), name, message]))
  findings.forEach(({ remedy }, index) => {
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
