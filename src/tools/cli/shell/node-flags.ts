/** The flags of the subcommands that call the admin routes of a node. */
import { type Command, Option } from 'commander'
import { exitCodesHelp } from './exit-codes.ts'
import { parseAddress } from './flags.ts'
import { defaultUrl } from './node-requests.ts'

export function addNodeOptions(command: Command): Command {
  return command
    .addOption(new Option('--url <address>', 'address of the node').env('HEADRACE_URL').default(defaultUrl).argParser(parseAddress))
    .addOption(new Option('--admin-token <token>', 'the admin token that the node was started with').env('HEADRACE_ADMIN_TOKEN'))
    .option('--json', 'print JSON to stdout, one object per line')
    .addHelpText('after', exitCodesHelp)
}
