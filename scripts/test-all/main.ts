/** `npm run test:all`: reads the command line, and runs the selected jobs. */
import path from 'node:path'
import { fileURLToPath } from 'node:url'
import { Command, InvalidArgumentError } from 'commander'
import { seedOfRun } from '../commit-seed.ts'
import { allJobs, shardOf } from './jobs.ts'
import { runJobs } from './run.ts'

interface Options {
  readonly shard: readonly [index: number, count: number]
  readonly resume: boolean
  readonly jobs: number
  readonly list: boolean
}

function parseShard(text: string): Options['shard'] {
  const [index = 0, count = 0] = /^(\d+)\/(\d+)$/.exec(text)?.slice(1).map(Number) ?? []
  if (index < 1 || index > count) throw new InvalidArgumentError('Write it as 2/8, for the second of eight shards.')
  return [index, count]
}

function parseCount(text: string): number {
  if (!/^[1-9]\d*$/.test(text)) throw new InvalidArgumentError('It must be a whole number from 1.')
  return Number(text)
}

const program = new Command('npm run test:all --')
  .description('Runs every test with every case. Needs all servers, and root.')
  .argument('[names...]', 'run only the jobs whose name contains one of these')
  .option('--shard <i/n>', 'run only shard i of n', parseShard, [1, 1])
  .option('--resume', 'skip the jobs that passed in the last run', false)
  .option('--jobs <count>', 'how many jobs run at once', parseCount, 2)
  .option('--list', 'print the jobs, and run nothing', false)
  .parse()
const { shard, resume, jobs: jobsAtOnce, list } = program.opts<Options>()

const root = fileURLToPath(new URL('../..', import.meta.url))
process.chdir(root)
const isNamed = (name: string): boolean => program.args.length === 0 || program.args.some((part) => name.includes(part))
const jobs = shardOf(allJobs(root), ...shard).filter(({ name }) => isNamed(name))
if (jobs.length === 0) program.error('No job matches. Without names, --list prints all jobs.')

if (list) console.log(jobs.map(({ name }) => name).join('\n'))
else {
  const folder = path.join('.cache/test-all', shard.join('-of-'))
  process.exitCode = (await runJobs(jobs, { folder, seed: seedOfRun(root), resume, jobsAtOnce, print: console.log })) ? 0 : 1
}
