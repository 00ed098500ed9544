/** Lets tests run the simulation in a child process. */
import { execFile, fork } from 'node:child_process'
import { once } from 'node:events'
import path from 'node:path'
import type { Readable } from 'node:stream'
import { text } from 'node:stream/consumers'

export const root = path.join(import.meta.dirname, '../..')

/** Runs a script, and resolves with everything that it has printed. */
export function outputOf(script: string, args: readonly string[]): Promise<string> {
  return new Promise((resolve) => {
    execFile(process.execPath, [script, ...args], { cwd: root, maxBuffer: 64 * 1024 ** 2 }, (_, output, errors) => resolve(output + errors))
  })
}

/** Runs `npm run simulate`, which first compiles the simulation if it has changed. */
export const simulate = (...options: string[]): Promise<string> => outputOf('scripts/simulate.mjs', options)

/**
 * Runs the histories of several option lists, each as `npm run simulate` would. They share one process, which starts only
 * once, and leaves the other core to other tests. Resolves with the number of histories and the reports of violations.
 */
export async function runHistories(runs: readonly (readonly string[])[]): Promise<{ histories: number; violations: string }> {
  await simulate('--help')
  const child = fork(path.join(root, '.cache/simulation/run-histories.js'), [JSON.stringify(runs)], { execArgv: [], silent: true })
  let histories = 0
  child.on('message', () => histories++)
  const [output, errors, [code]] = await Promise.all([text(child.stdout as Readable), text(child.stderr as Readable), once(child, 'close')])
  return { histories, violations: code === 0 ? '' : `${output}${errors}Exit code: ${code}` }
}
