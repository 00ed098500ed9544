/**
 * Runs test jobs. Each job is one process with its own log file. A job is recorded as soon as it has passed, so that a
 * failed or interrupted run can be resumed.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { appendFileSync, closeSync, existsSync, mkdirSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import path from 'node:path'

const logLinesMax = 60

export interface Job {
  readonly name: string
  /** Returns the command-line arguments for the job's Node.js process. */
  readonly args: (seed: string) => readonly string[]
}

export interface RunOptions {
  /** The folder for the log files, and for the file that records which jobs have passed. */
  readonly folder: string
  readonly seed: number
  readonly resume: boolean
  readonly jobsAtOnce: number
  readonly print: (line: string) => void
}

/** Runs the jobs, and returns true if all of them passed. A resumed run uses the seed of the original run. */
export async function runJobs(jobs: readonly Job[], { folder, seed, resume, jobsAtOnce, print }: RunOptions): Promise<boolean> {
  // The first line of this file is the seed. Each further line names a job that has passed.
  const record = path.join(folder, 'passed.txt')
  if (!resume || !existsSync(record)) {
    rmSync(folder, { recursive: true, force: true })
    mkdirSync(folder, { recursive: true })
    writeFileSync(record, `${seed}\n`)
  }
  const [recordedSeed, ...passed] = readFileSync(record, 'utf8').split('\n')
  const waiting = jobs.filter(({ name }) => !passed.includes(name))
  print(`Running ${waiting.length} of ${jobs.length} jobs with HEADRACE_SEED=${recordedSeed}.`)

  // With CI set, a missing server fails its tests instead of skipping them.
  const env = { ...process.env, CI: 'true', NO_COLOR: '1', HEADRACE_CASES: 'all', HEADRACE_SEED: recordedSeed }
  const failed: string[] = []
  const work = async (): Promise<void> => {
    for (let job = waiting.shift(); job !== undefined; job = waiting.shift()) {
      const log = path.join(folder, `${job.name.replace(/[^\w.-]+/g, '_')}.log`)
      const startedAt = performance.now()
      const hasPassed = await runJob(job, env, log)
      print(`${hasPassed ? 'ok  ' : 'FAIL'} ${((performance.now() - startedAt) / 1000).toFixed(0).padStart(5)} s  ${job.name}`)
      if (hasPassed) appendFileSync(record, `${job.name}\n`)
      else {
        failed.push(job.name)
        print(`${readFileSync(log, 'utf8').split('\n').slice(-logLinesMax).join('\n')}\nThe whole output is in ${log}\n`)
      }
    }
  }
  await Promise.all(Array.from({ length: jobsAtOnce }, work))
  if (failed.length > 0) print(`Failed:\n  ${failed.join('\n  ')}\nAdd --resume to run only the jobs that have not passed.`)
  print(`${jobs.length - failed.length} passed, ${failed.length} failed`)
  return failed.length === 0
}

async function runJob({ args }: Job, env: NodeJS.ProcessEnv, log: string): Promise<boolean> {
  const output = openSync(log, 'w')
  try {
    const [code] = await once(
      spawn(process.execPath, args(String(env['HEADRACE_SEED'])), { env, stdio: ['ignore', output, output] }),
      'exit',
    )
    return code === 0
  } finally {
    closeSync(output)
  }
}
