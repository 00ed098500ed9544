/** Defines `headrace console`, which opens a node's console in the browser, signed in. */
import { spawn } from 'node:child_process'
import { pathToFileURL } from 'node:url'
import type { Command } from 'commander'
import { writeStateFile } from '../../../connections/admin/admin-key.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import { addNodeOptions } from '../shell/node-flags.ts'
import type { RemoteOptions } from '../shell/node-requests.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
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

/** A program that still runs after this time has become the browser. */
const launchMsMax = 1_500

/**
 * Resolves with false if no browser could be started. The link contains a secret, and every user of a machine can read
 * the arguments of a process. So the browser gets the path of a private file, which redirects to the link.
 */
async function openInBrowser(link: string): Promise<boolean> {
  const target = link.replace(/["&<>]/g, (character) => `&#${character.charCodeAt(0)};`)
  const [program, ...args] = openerOf(process.env)
  if (program === undefined) return false
  try {
    const file = writeStateFile('console.html', `<!doctype html><meta http-equiv="refresh" content="0;url=${target}">\n`)
    const child = spawn(program, [...args, pathToFileURL(file).href], { stdio: 'ignore', detached: true })
    child.unref()
    const ended = new Promise<boolean>((resolve) => child.on('error', () => resolve(false)).on('exit', (code) => resolve(code === 0)))
    return await withTimeout(ended, launchMsMax, () => true)
  } catch {
    return false
  }
}

function openerOf({ BROWSER, DISPLAY, WAYLAND_DISPLAY }: NodeJS.ProcessEnv): string[] {
  if (BROWSER) return [BROWSER]
  if (process.platform === 'darwin') return ['open']
  if (process.platform === 'win32') return ['rundll32', 'url.dll,FileProtocolHandler']
  return DISPLAY || WAYLAND_DISPLAY ? ['xdg-open'] : []
}
