/**
 * Opens a link that contains a secret. Every user of a machine can read the arguments of a process. So the browser gets
 * the path of a private file, which redirects to the link.
 */
import { spawn } from 'node:child_process'
import { pathToFileURL } from 'node:url'
import { writeStateFile } from '../../../connections/admin/admin-key.ts'
import { withTimeout } from '../../../std/async/timeout.ts'

/** A program that still runs after this time has become the browser, in milliseconds. */
const launchMsMax = 1_500

/** Resolves with false if no browser could be started. */
export async function openInBrowser(link: string): Promise<boolean> {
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
