/**
 * `headrace doctor` checks whether this machine and its data directory are suitable for running a node. With --url, it
 * reports the problems of a running node instead.
 */
import { type Command, Option } from 'commander'
import { resolveNumbers } from '../../../app/options.ts'
import { edgeTable, serverTable } from '../../../app/http-limits.ts'
import { readBacklogLimit, readOpenFilesLimit } from '../../../std/os/socket-limits.ts'
import { type Finding, type Level, type Report, reportOf } from '../../../link/doctor-report-contract.ts'
import { pluralize } from '../../../std/text/format.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { checkFileSystem, checkFolder, checkSpace, nearestExistingFolder, checkSync, measureSync } from './disk.ts'
import { checkDatabases, checkOwner, checkPrivacy, readContents } from './databases.ts'
import { checkBacklog, checkClock, checkMemory, checkNode, checkOpenFiles, checkSqlite, readClock } from './machine.ts'
import { examineNode } from './running-node.ts'
import { exitCodes, exitCodesHelp, usageError } from '../shell/exit-codes.ts'
import { parseAddress, dataOption } from '../shell/flags.ts'
import { defaultUrl } from '../shell/node-requests.ts'
import { requireReadableData } from '../shell/file-permissions.ts'
import { type Terminal, formatTable, wrapText } from '../shell/terminal.ts'

interface Options {
  readonly data: string
  /** The address of the node to check, or true if --url was passed without an address. */
  readonly url?: string | true
  readonly adminToken?: string
}

const help = `
Measures real fsync calls on the disk that holds the data directory. If no node
is running, also checks the databases in that directory. Changes nothing.
Compares the system's limits with HEADRACE_CONNECTIONS_MAX and
HEADRACE_WATCHERS_MAX, or with their defaults.

With --url, queries a running node instead and reports its current problems,
causes first. The report covers databases, nodes, locked rows, blocked keys,
dead letters and messages, parked sagas, transactions in doubt, slow commands,
tenants, and limits that are nearly reached. You can query any node, and it
responds within seconds.

Examples:
  headrace doctor
  headrace doctor --data /var/lib/shop
  headrace doctor --url :8080
  headrace doctor --json | jq '.findings[] | select(.level == "error")'

Exits with code 1 if something must be fixed or could not be checked. Warnings
alone exit with code 0.
${exitCodesHelp}`

export function addDoctor(program: Command): void {
  program
    .command('doctor')
    .description('check this machine or a running node, and suggest fixes')
    .addOption(dataOption('the data directory'))
    // Deliberately not bound to HEADRACE_URL. That variable alone must not switch from checking the machine to checking a node.
    .addOption(
      new Option('--url [address]', 'check this running node; without an address, uses HEADRACE_URL or :8080').argParser(parseAddress),
    )
    .addOption(new Option('--admin-token <token>', 'the admin token that the node was started with').env('HEADRACE_ADMIN_TOKEN'))
    .option('--json', 'print the findings as one JSON object')
    .addHelpText('after', help)
    .action(wrapAction<Options>(async ({ terminal, options }) => doctor(terminal, options)))
}

async function doctor(terminal: Terminal, { data, url, adminToken }: Options): Promise<number> {
  const report: Report =
    url === undefined
      ? reportOf(await examineMachine(data))
      : await examineNode({ url: url === true ? urlFromEnvironment() : url, adminToken })
  const { ok, errors, warnings, unknown, findings } = report
  terminal.printJson(report)
  printFindings(terminal, findings)
  const summary = [pluralize(errors, 'error'), pluralize(warnings, 'warning'), ...(unknown > 0 ? [`${unknown} not checked`] : [])].join(
    ', ',
  )
  terminal.print()
  terminal.print(
    !ok ? terminal.style('red', summary) : warnings > 0 ? terminal.style('yellow', summary) : terminal.style('green', 'No problems found.'),
  )
  return ok ? exitCodes.ok : exitCodes.failed
}

function urlFromEnvironment(): string {
  try {
    return parseAddress(process.env['HEADRACE_URL'] || defaultUrl)
  } catch (error) {
    throw usageError(`HEADRACE_URL is not valid. ${errorMessage(error)}`)
  }
}

async function examineMachine(dataDir: string): Promise<Finding[]> {
  requireReadableData(dataDir)
  const before = readClock()
  const contents = readContents(dataDir)
  const folder = checkFolder(dataDir)
  const writable = folder.level === 'ok'
  const sync = checkSync(writable ? measureSync(nearestExistingFolder(dataDir)) : null)
  const limits = resolveNumbers({ connectionsMax: serverTable.connectionsMax, watchersMax: edgeTable.watchersMax }, {}, process.env)
  const connections = [checkOpenFiles(readOpenFilesLimit(), limits), checkBacklog(readBacklogLimit(), limits)]
  const machine = [checkNode(), checkSqlite(), checkMemory(), ...connections, checkClock(before, readClock(), contents.newest)]
  const disk = [folder, checkPrivacy(dataDir, contents), checkSpace(dataDir), checkFileSystem(dataDir), sync]
  const owner = checkOwner(dataDir)
  const { checkCapacity } = await import('./capacity.ts')
  return [...machine, ...disk, await checkCapacity(dataDir), owner, ...(await checkDatabases(dataDir, contents, owner.level !== 'ok'))]
}

const marks: Readonly<Record<Level, readonly ['green' | 'dim' | 'yellow' | 'red', string]>> = {
  ok: ['green', '✓'],
  info: ['dim', '·'],
  warn: ['yellow', '!'],
  error: ['red', '✗'],
  unknown: ['yellow', '?'],
}

function printFindings(terminal: Terminal, findings: readonly Finding[]): void {
  const prefixes = formatTable(findings.map(({ level, check }) => [terminal.style(...(marks[level] ?? marks.unknown)), check, '.']))
  findings.forEach(({ found, remedy }, index) => {
    const prefix = (prefixes[index] ?? '').slice(0, -1)
    for (const line of wrapText(terminal, prefix, found)) terminal.print(line)
    if (remedy !== undefined) for (const line of wrapText(terminal, `     ${terminal.style('dim', '→')} `, remedy)) terminal.print(line)
  })
}
