/** Makes Headrace's tables in databases on servers, and looks at what would fail later: what `headrace migrate` does. */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ConnectOptions, Finding, FindingLevel, Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { sharedLocks } from '../../lock/postgres/sql.ts'
import { sharedQueue } from '../../queue/postgres/sql.ts'
import { pluralize } from '../../std/text/format.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import { addressOf, chosenOf, givenDatabases } from '../shell/database-arguments.ts'
import { table, type Terminal } from '../shell/terminal.ts'

export interface MigrateFlags {
  readonly url?: readonly string[]
  readonly only?: readonly string[]
  readonly print?: boolean
  readonly check?: boolean
  readonly schema?: string
}

interface Migrated {
  readonly name: string
  readonly engine: string
  readonly address: string | null
  readonly reached: boolean
  /** Null when only a look was asked for. */
  readonly migrated: boolean | null
  /** What `--schema` has done, in sentences. */
  readonly moved: readonly string[]
  readonly error: { readonly code: string; readonly message: string } | null
  readonly findings: readonly Finding[]
}

/** A database that fails so has nothing to say to a check either. */
const silent: ReadonlySet<string> = new Set(['engine-unavailable', 'engine-timeout'])

/** Resolves with the exit code. */
export async function migrate(terminal: Terminal, flags: MigrateFlags, file: string | undefined): Promise<number> {
  const { app, participants, others } = await givenDatabases(file, flags.url)
  const chosen = chosenOf(participants, flags.only)
  const skipped = flags.only === undefined ? others.map(({ name, engine }) => ({ name, engine })) : []
  const connect: ConnectOptions = { branchesMax: 1, app: app?.definition.name }
  if (flags.print === true) return print(terminal, chosen, connect, skipped)
  // One after the other: a person who reads along sees where it stands.
  const databases: Migrated[] = []
  const home = participants.some(({ name }) => name === app?.definition.home)
  for (const handle of chosen) {
    const done = await migrateOne(handle, connect, flags, home)
    databases.push(done)
    show(terminal, done)
  }
  for (const { name, engine } of skipped) terminal.print(`${terminal.style('bold', name)}  ${skippedWords(engine)}`)
  const unreachable = databases.some(({ reached }) => !reached)
  const errors = databases.reduce((sum, { error, findings }) => sum + (error === null ? 0 : 1) + countOf(findings, 'error'), 0)
  const warnings = databases.reduce((sum, { findings }) => sum + countOf(findings, 'warning'), 0)
  terminal.document({ ok: errors === 0, errors, warnings, databases, skipped })
  if (chosen.length > 0) terminal.print()
  terminal.print(summary(terminal, chosen.length, errors, warnings))
  return unreachable ? exitCodes.unavailable : errors > 0 ? exitCodes.failed : exitCodes.ok
}

/** `asHome`: the databases of the app are one, and its home. */
async function migrateOne(
  handle: ParticipantHandle,
  connect: ConnectOptions,
  { check, schema }: MigrateFlags,
  asHome: boolean,
): Promise<Migrated> {
  const onlyCheck = check === true
  const about = { name: handle.name, engine: handle.engine, address: addressOf(handle) }
  let participant: Participant | null = null
  let error: Migrated['error'] = null
  let moved: readonly string[] = []
  let findings: readonly Finding[] = []
  try {
    participant = await handle.connect(connect)
    if (schema !== undefined) moved = await move(participant, schema)
    if (!onlyCheck) await participant.migrate()
  } catch (failure) {
    error = told(failure)
  }
  let reached = participant !== null && !silent.has(error?.code ?? '')
  if (participant !== null && reached) {
    const found = await participant.check(asHome)
    const refusal = refusalIn(found)
    reached = refusal === null
    if (refusal !== null) error ??= { code: 'engine-unavailable', message: refusal }
    else findings = found
  }
  await participant?.close()
  return { ...about, reached, migrated: onlyCheck ? null : error === null, moved, error, findings }
}

/** In PostgreSQL the queue and the locks of the database go along. */
async function move(participant: Participant, schema: string): Promise<string[]> {
  if (participant.engine === 'postgres')
    return (await (participant as Partial<PostgresParticipant>).move?.(schema, [sharedQueue, sharedLocks])) ?? []
  return (await participant.move?.(schema)) ?? []
}

/** A check that could not even connect says so as its only finding. */
function refusalIn([only, ...more]: readonly Finding[]): string | null {
  if (only === undefined || more.length > 0 || only.level !== 'error') return null
  return only.name === 'connection' || only.name === 'reachable' ? only.message : null
}

function told(failure: unknown): { readonly code: string; readonly message: string } {
  if (!HeadraceError.is(failure)) throw failure
  return { code: failure.code, message: failure.message }
}

async function print(
  terminal: Terminal,
  chosen: readonly ParticipantHandle[],
  connect: ConnectOptions,
  skipped: readonly { readonly name: string; readonly engine: string }[],
): Promise<number> {
  const databases = []
  for (const handle of chosen) {
    const participant = await handle.connect(connect)
    databases.push({ name: handle.name, engine: handle.engine, sql: participant.migration() })
    await participant.close()
  }
  terminal.document({ databases, skipped })
  for (const { name, engine, sql } of terminal.json ? [] : databases) {
    terminal.print(`-- ${name} (${engine})`)
    terminal.verbatim(sql)
  }
  for (const { name, engine } of skipped) terminal.note(`${name}  ${skippedWords(engine)}`)
  return exitCodes.ok
}

const skippedWords = (engine: string): string =>
  engine === 'sqlite'
    ? 'SQLite: skipped, because the app creates its tables at startup'
    : `${engine}: skipped, because it needs no Headrace tables`

const countOf = (findings: readonly Finding[], level: FindingLevel): number => findings.filter((each) => each.level === level).length

const marks: Readonly<Record<FindingLevel, readonly ['green' | 'yellow' | 'red', string]>> = {
  ok: ['green', '✓'],
  warning: ['yellow', '!'],
  error: ['red', '✗'],
}

function show(terminal: Terminal, { name, engine, address, migrated, moved, error, findings }: Migrated): void {
  terminal.print(
    `${terminal.style('bold', name)}  ${terminal.style('dim', [engine, address].filter((part) => part !== null).join(' at '))}`,
  )
  const lines: { level: FindingLevel; check: string; found: string; remedy?: string | undefined }[] = []
  for (const found of moved) lines.push({ level: 'ok', check: 'move', found })
  if (error !== null) lines.push({ level: 'error', check: migrated === null ? 'check' : 'migrate', found: error.message })
  else if (migrated === true) lines.push({ level: 'ok', check: 'migrate', found: 'The tables exist and are up to date.' })
  for (const finding of findings) lines.push({ level: finding.level, check: finding.name, found: finding.message, remedy: finding.remedy })
  const rows = table(lines.map(({ level, check, found }) => [terminal.style(...marks[level]), check, found]))
  lines.forEach(({ remedy }, index) => {
    terminal.print(rows[index])
    if (remedy !== undefined) terminal.print(`     ${terminal.style('dim', '→')} ${remedy}`)
  })
}

function summary(terminal: Terminal, databases: number, errors: number, warnings: number): string {
  if (databases === 0) return 'No database is on a server, so there is nothing to do.'
  if (errors > 0) return terminal.style('red', [pluralize(errors, 'error'), pluralize(warnings, 'warning')].join(', '))
  if (warnings > 0) return terminal.style('yellow', pluralize(warnings, 'warning'))
  return terminal.style('green', 'No problems found.')
}
