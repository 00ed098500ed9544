/** Defines `headrace console`, which opens a node's console in the browser, signed in. */
import type { Command } from 'commander'
import { exitCodes } from '../shell/exit-codes.ts'
import { addNodeOptions } from '../shell/node-flags.ts'
import type { RemoteOptions } from '../shell/node-requests.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { openInBrowser } from './open-browser.ts'
import { signInLink } from './sign-in-link.ts'

const help = `
Run it as the user who runs the node, or pass the node's admin token. The link
signs a browser in for 12 hours, and is valid for 10 minutes. It is printed only
to a terminal, or on request. The variable BROWSER selects another browser.

Examples:
  headrace console
  headrace console --url :9090                 the operations port
  headrace console --url :3000/hr              the plugin, with the prefix /hr
  headrace console --print                     for a browser on another machine`

export function addConsole(program: Command): void {
  const command = program
    .command('console')
    .description("open a node's console in the browser")
    .option('--print', 'print the link instead of opening it')
    .addHelpText('after', help)
  addNodeOptions(command).action(
    wrapAction<RemoteOptions & { readonly print?: boolean }>(async ({ terminal, options }) => {
      const link = await signInLink(options)
      if (options.print === true || terminal.json) {
        terminal.printJson({ link })
        if (!terminal.json) terminal.print(link)
        return exitCodes.ok
      }
      const isOpened = await openInBrowser(link)
      terminal.print(isOpened ? `Opened ${link.replace(/#.*/, '')} in your browser.` : 'No browser could be opened.')
      if (!process.stdout.isTTY) {
        if (!isOpened) terminal.print('Add --print to get a link that signs you in.')
        return isOpened ? exitCodes.ok : exitCodes.failed
      }
      terminal.print(terminal.style('dim', 'This link signs you in during the next 10 minutes:'))
      terminal.print(terminal.style('cyan', link))
      return exitCodes.ok
    }),
  )
}
