/**
 * Implements `npm run simulate`. Distributes the seeds over one child process per CPU core, and sums up the statistics
 * that the processes report.
 */
import { type ChildProcess, fork } from 'node:child_process'
import os from 'node:os'
import path from 'node:path'
import { parseOptions, usage } from './options.ts'
import { addTally, emptyTally, summary, type Tally } from './tally.ts'

type RunOptions = NonNullable<ReturnType<typeof parseOptions>>

const args = process.argv.slice(2)

function optionsOrExit(): RunOptions {
  try {
    const options = parseOptions(args)
    if (options !== null) return options
    process.stdout.write(`${usage}\n`)
    process.exit(0)
  } catch (error) {
    process.stderr.write(`${error instanceof Error ? error.message : String(error)}\n\n${usage}`)
    process.exit(2)
  }
}

const { firstSeed, seeds, verbose, stopAtFirst } = optionsOrExit()
const processes = verbose ? 1 : Math.min(seeds, os.availableParallelism())
const total = emptyTally()
const running = new Set<ChildProcess>()

function runShard(shard: number): Promise<number> {
  const shardArguments = ['--seed', firstSeed + shard, '--seeds', Math.ceil((seeds - shard) / processes), '--every', processes].map(String)
  const child = fork(path.join(import.meta.dirname, 'run-histories.js'), [JSON.stringify([[...args, ...shardArguments]])])
  running.add(child)
  child.on('message', (tally) => {
    addTally(total, tally as Tally)
    if (process.stdout.isTTY && !verbose) process.stdout.write(`\r${total.histories} of ${seeds}\r`)
    // Only the first violation is wanted, so stop the other child processes.
    if (stopAtFirst && total.violated > 0) for (const other of running) if (other !== child) other.kill()
  })
  return new Promise((resolve) => {
    child.on('exit', (status) => {
      running.delete(child)
      resolve(status ?? 0)
    })
  })
}

const statuses = await Promise.all(Array.from({ length: processes }, (_, shard) => runShard(shard)))
process.stdout.write(`${summary(total)}\n`)
process.exit(Math.max(...statuses))
