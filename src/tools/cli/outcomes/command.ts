/** Defines `headrace outcomes get`, which shows the outcome of a command. */
import { Option, type Command } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { CliError, exitCodes, exitCodesHelp, usageError } from '../shell/exit-codes.ts'
import { parseAddress, type HeaderFields, headerOption } from '../shell/flags.ts'
import { localOutcome } from '../shell/home-reader.ts'
import { requestNodeJson, defaultUrl } from '../shell/node-requests.ts'
import { formatTable } from '../shell/terminal.ts'

interface Options {
  readonly url: string
  readonly header?: HeaderFields
  readonly adminToken?: string
  readonly tenant?: string
  readonly routingValue?: string
  readonly data?: string
}

interface OutcomeDocument {
  readonly id: string
  readonly command: string
  readonly status: 'committed' | 'rejected' | 'failed' | 'pending'
  readonly position?: number
  readonly code?: string
  readonly detail?: string
  readonly result?: unknown
}

const help = `
Each tenant has its own ids. Without --tenant, the node searches the tenant that
the app's identify gives this request. --tenant needs an operator's access: use
the operations port if the node has one, and the admin token or the node's user.

In an app with partitions, each routing value has its own ids. Pass the value
of the command's partitionBy field with --routing-value. Without it, every
partition is searched.

Examples:
  headrace outcomes get order.buy k1
  headrace outcomes get order.buy k1 --json | jq .status
  headrace outcomes get order.buy k1 -H 'Authorization: Bearer …'
  headrace outcomes get order.buy k1 --tenant ann
  headrace outcomes get order.buy k1 --data ./data     while no node is running

Exits with code 1 if the outcome is 'failed' or does not exist.
${exitCodesHelp}`

/** The errors of a route that the address lacks, or that only operators may use. */
const closedRouteCodes = ['route-unknown', 'http-404', 'answer-unreadable', 'admin-refused']
const otherTenantHint =
  "Only one tenant was searched. To search another tenant, use --tenant NAME with the admin token, or send a caller's credentials with -H."

export function addOutcomes(program: Command): void {
  const group = program.command('outcomes').description('look up the outcomes of commands')
  group
    .command('get')
    .description('show the outcome of one command')
    .argument('<command>', 'the name of the command, such as order.buy')
    .argument('<id>', 'the Idempotency-Key that the command was sent with')
    .addOption(new Option('--url <address>', 'address of the node').env('HEADRACE_URL').default(defaultUrl).argParser(parseAddress))
    .addOption(headerOption())
    .addOption(new Option('--admin-token <token>', 'the admin token that the node was started with').env('HEADRACE_ADMIN_TOKEN'))
    .option('--data <folder>', 'read this data directory instead of querying a node')
    .option('--tenant <name>', "the command's tenant")
    .option('--routing-value <value>', "the value of the command's partitionBy field")
    .option('--json', 'print the outcome document as it is stored')
    .addHelpText('after', help)
    .action(
      wrapAction<Options>(async ({ terminal, options, args }) => {
        const [command = '', id = ''] = args
        const outcome =
          options.data === undefined ? await fetchOutcome(options, command, id) : await readLocalOutcome(options.data, options, command, id)
        terminal.printJson(outcome)
        const style = outcome.status === 'committed' ? 'green' : outcome.status === 'failed' ? 'red' : 'yellow'
        const rows = [
          ['command', outcome.command],
          ['id', outcome.id],
          ['status', terminal.style(style, outcome.status)],
          ['position', outcome.position],
          ['code', outcome.code],
          ['detail', outcome.detail],
          ['result', outcome.result === undefined ? undefined : JSON.stringify(outcome.result)],
        ].filter((row): row is [string, string | number] => row[1] !== undefined)
        for (const line of formatTable(rows.map(([name, value]) => [terminal.style('dim', name), String(value)]))) terminal.print(line)
        return outcome.status === 'failed' ? exitCodes.failed : exitCodes.ok
      }),
    )
}

async function fetchOutcome(
  { url, header = {}, adminToken, tenant, routingValue }: Options,
  command: string,
  id: string,
): Promise<OutcomeDocument> {
  const routing = routingValue === undefined ? '' : `routingValue=${encodeURIComponent(routingValue)}`
  const asCaller = (): Promise<OutcomeDocument> =>
    requestNodeJson({ url }, 'GET', `/outcomes/${encodeURIComponent(command)}/${encodeURIComponent(id)}${routing && `?${routing}`}`, header)
  const asOperator = (): Promise<OutcomeDocument> =>
    requestNodeJson(
      { url, adminToken },
      'GET',
      `/admin/commands/outcome?${new URLSearchParams({ command, id, tenant: tenant ?? 'default' }).toString()}${routing && `&${routing}`}`,
    )
  try {
    if (Object.keys(header).length > 0) {
      // The headers are a caller's credentials, which determine the tenant.
      if (tenant !== undefined && tenant !== 'default')
        throw usageError(
          'A client cannot choose its tenant in a request to a node.',
          "Instead of --tenant, send the credentials that the app's `identify` expects, such as -H 'Authorization: Bearer …'.",
        )
      return await asCaller()
    }
    // The operations port has no routes for callers, and the default tenant of an app without `identify` needs no operator.
    if (tenant === undefined) return await orElse(asCaller, ['route-unknown'], asOperator)
    return await (tenant === 'default' ? orElse(asOperator, closedRouteCodes, asCaller) : asOperator())
  } catch (error) {
    if (!(error instanceof CliError) || error.code !== 'outcome-missing') throw error
    throw new CliError(error.exitCode, error.code, error.message, otherTenantHint)
  }
}

/** Tries `second` if `first` fails with one of the codes. If the second route is closed too, throws the first error. */
function orElse<T>(first: () => Promise<T>, codes: readonly string[], second: () => Promise<T>): Promise<T> {
  const hasCode = (error: unknown, among: readonly string[]): boolean => error instanceof CliError && among.includes(error.code)
  return first().catch((error: unknown) => {
    if (!hasCode(error, codes)) throw error
    return second().catch((later: unknown) => Promise.reject(hasCode(later, closedRouteCodes) ? error : later))
  })
}

async function readLocalOutcome(
  dataDir: string,
  { tenant = 'default', routingValue }: Options,
  command: string,
  id: string,
): Promise<OutcomeDocument> {
  const outcome = await localOutcome(dataDir, { command, tenant, id, routingValue })
  if (outcome === null)
    throw new CliError(
      exitCodes.failed,
      'outcome-missing',
      `${dataDir} has no outcome ${JSON.stringify(id)} of command '${command}' for the tenant ${JSON.stringify(tenant)}.`,
      'To search another tenant, add --tenant NAME.',
    )
  return outcome as OutcomeDocument
}
