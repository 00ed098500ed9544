/** Lets tests run `npm run simulate` in a child process. */
import { execFile } from 'node:child_process'
import path from 'node:path'

export const root = path.join(import.meta.dirname, '../..')

/** Resolves with everything that the simulation has printed. */
export function simulate(...options: string[]): Promise<string> {
  return new Promise((resolve) => {
    execFile(process.execPath, ['scripts/simulate.mjs', ...options], { cwd: root, maxBuffer: 64 * 1024 ** 2 }, (_, output, errors) =>
      resolve(output + errors),
    )
  })
}
