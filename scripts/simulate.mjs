/**
 * `npm run simulate`: compiles test/simulation when it has changed, and runs it on
 * the build. Compiled once, it starts in a third of the time that a loader needs.
 */
import { spawnSync } from 'node:child_process'
import fs from 'node:fs'
import path from 'node:path'

const root = path.join(import.meta.dirname, '..')
const source = path.join(root, 'test/simulation')
const record = path.join(root, '.cache/simulation/.tsbuildinfo')

const changedAt = fs.readdirSync(source, { recursive: true, encoding: 'utf8' }).map((file) => fs.statSync(path.join(source, file)).mtimeMs)
if (Math.max(...changedAt) > (fs.statSync(record, { throwIfNoEntry: false })?.mtimeMs ?? 0)) {
  fs.rmSync(path.dirname(record), { recursive: true, force: true })
  const compiler = path.join(root, 'node_modules/typescript-7/bin/tsc')
  const { status } = spawnSync(process.execPath, [compiler, '-p', source], { stdio: ['ignore', 2, 2] })
  if (status !== 0) process.exit(2)
}
// The search for planted faults only starts simulations. It shares code with other tests, so it runs from its source.
if (process.argv[2] === 'planted') {
  const { createJiti } = await import('jiti')
  await createJiti(import.meta.url).import(path.join(source, 'run-planted.ts'))
} else await import(path.join(root, '.cache/simulation/run.js'))
