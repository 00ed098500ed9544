/**
 * `npm run simulate`: compiles test/simulation if it has changed, and runs the simulation against the build. The
 * compiled simulation starts in a third of the time that a TypeScript loader needs.
 */
import { spawnSync } from 'node:child_process'
import fs from 'node:fs'
import path from 'node:path'

const root = path.join(import.meta.dirname, '..')
const source = path.join(root, 'test/simulation')
const compiled = path.join(root, '.cache/simulation')

const changedAt = fs.readdirSync(source, { recursive: true, encoding: 'utf8' }).map((file) => fs.statSync(path.join(source, file)).mtimeMs)
const isStale = () => Math.max(...changedAt) > (fs.statSync(path.join(compiled, 'run.js'), { throwIfNoEntry: false })?.mtimeMs ?? 0)

// Tests start several simulations concurrently. Each process compiles into a separate folder, so that no process runs half-written files.
if (isStale()) {
  // Delete the old files now. After the compilation, the folder may hold new files that another process is already running.
  fs.rmSync(compiled, { recursive: true, force: true })
  const draft = `${compiled}-${process.pid}`
  const compiler = path.join(root, 'node_modules/typescript-7/bin/tsc')
  const { status } = spawnSync(process.execPath, [compiler, '-p', source, '--outDir', draft], { stdio: ['ignore', 2, 2] })
  try {
    if (status === 0) fs.renameSync(draft, compiled)
  } catch (error) {
    // Another process may have finished compiling first.
    if (isStale()) throw error
  } finally {
    fs.rmSync(draft, { recursive: true, force: true })
  }
  if (status !== 0) process.exit(2)
}
// The `planted` mode only launches simulations, to check that they detect deliberately injected bugs. This mode shares code with
// other tests, so it runs from its TypeScript source.
await import(process.argv[2] === 'planted' ? path.join(source, 'run-planted.ts') : path.join(compiled, 'run.js'))
