/** Defines `headrace outcomes get`, which shows the outcome of a command. */
import { Option, type Command } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { CliError, exitCodes, exitCodesHelp } from '../shell/exit-codes.ts'
import { parseAddress, type HeaderFields, headerOption } from '../shell/flags.ts'
import { localOutcome } from '../shell/home-reader.ts'
import { requestNodeJson, defaultUrl, refuseTenant } from '../shell/node-requests.ts'
import { formatTable } from '../shell/terminal.ts'

interface Options {
  readonly url: string
  readonly header?: HeaderFields
  readonly tenant?: string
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
Examples:
  headrace outcomes get order.buy k1
  headrace outcomes get order.buy k1 --json | jq .status
  headrace outcomes get order.buy k1 -H 'Authorization: Bearer …'
  headrace outcomes get order.buy k1 --data ./data     while no node is running

Exits with code 1 if the outcome is 'failed' or does not exist.
${exitCodesHelp}`

export function addOutcomes(program: Command): void {
  const group = program.command('outcomes').description('look up the outcomes of commands')
  group
    .command('get')
    .description('show the outcome of one command')
    .argument('<command>', 'the name of the command, such as order.buy')
    .argument('<id>', 'the Idempotency-Key that the command was sent with')
    .addOption(new Option('--url <address>', 'address of the node').env('HEADRACE_URL').default(defaultUrl).argParser(parseAddress))
    .addOption(headerOption())
    .option('--data <folder>', 'read this data directory instead of querying a node')
    .option('--tenant <name>', "with --data: the command's tenant")
    .option('--json', 'print the outcome document as it is stored')
    .addHelpText('after', help)
    .action(
      wrapAction<Options>(async ({ terminal, options, args }) => {
        const [command = '', id = ''] = args
        if (options.data === undefined) refuseTenant(options.tenant)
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

function fetchOutcome({ url, header }: Options, command: string, id: string): Promise<OutcomeDocument> {
  return requestNodeJson<OutcomeDocument>({ url }, 'GET', `/outcomes/${encodeURIComponent(command)}/${encodeURIComponent(id)}`, header)
}

async function readLocalOutcome(dataDir: string, { tenant = 'default' }: Options, command: string, id: string): Promise<OutcomeDocument> {
  const outcome = await localOutcome(dataDir, command, tenant, id)
  if (outcome === null)
    throw new CliError(exitCodes.failed, 'outcome-missing', `${dataDir} has no outcome ${JSON.stringify(id)} of command '${command}'.`)
  return outcome as OutcomeDocument
}
