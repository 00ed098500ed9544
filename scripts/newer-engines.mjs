/**
 * `npm run test:newer`: the suites of databases, queue, lock and cache on newer
 * engines than Debian has. micromamba installs each from conda-forge into a
 * temporary folder. An engine that cannot be installed fails no run: the last lines
 * name it as skipped.
 *
 *   npm run test:newer                   all of them
 *   npm run test:newer -- mysql valkey   those named
 *   npm run test:newer -- --in-turn      one, and with the next commit the next one
 */
import { spawnSync } from 'node:child_process'
import fs from 'node:fs'
import os from 'node:os'
import path from 'node:path'

process.chdir(path.join(import.meta.dirname, '..'))

const installMsMax = 300_000

/** @param {string} bin */
const firstOnPath = (bin) => ({ PATH: [bin, process.env['PATH']].join(path.delimiter) })

const onRedis = ['src/connections/redis', 'src/cache/redis', 'src/cache/tiers', 'src/lock/redis', 'src/lock/differential']

/** `tests` are parts of paths, as `npm test` takes them; `environment` makes them start the engine whose programs are in `bin`. */
const engines = {
  mysql: {
    spec: 'mysql-server=8.4',
    /** @param {string} bin */
    environment: (bin) => ({ HEADRACE_MYSQLD: path.join(bin, 'mysqld'), XDG_CACHE_HOME: path.join(bin, '../cache') }),
    tests: [
      'src/connections/mysql',
      'src/databases/mysql',
      'src/lock/mysql',
      'src/owner/blame',
      'src/queue/inbox.test',
      'test/compatibility/steps/versions',
    ],
  },
  postgres: {
    spec: 'postgresql=18',
    environment: firstOnPath,
    tests: ['src/connections/postgres', 'src/databases/postgres', 'src/queue/postgres', 'src/lock/postgres'],
  },
  rabbitmq: { spec: 'rabbitmq-server=4', environment: firstOnPath, tests: ['src/queue/rabbitmq'] },
  redis: { spec: 'redis-server=8', environment: firstOnPath, tests: onRedis },
  valkey: { spec: 'valkey-server=9', environment: firstOnPath, tests: onRedis },
}

/** @typedef {keyof typeof engines} Name */

const names = /** @type {Name[]} */ (Object.keys(engines))
const outcomes = chosen(process.argv.slice(2)).map((name) => ({ spec: engines[name].spec, outcome: test(name) }))
console.log('Newer engines:')
for (const { spec, outcome } of outcomes) console.log(`  ${spec.padEnd(18)} ${outcome}`)
process.exitCode = outcomes.some(({ outcome }) => outcome === 'failed') ? 1 : 0

/** @param {string[]} given */
function chosen(given) {
  if (given.join() === '--in-turn') return names.filter((_, index) => index === turn() % names.length)
  const unknown = given.filter((name) => !Object.hasOwn(engines, name))
  if (unknown.length > 0) {
    console.error(`No such engine: ${unknown.join(', ')}. Engines: ${names.join(', ')}; or --in-turn alone.`)
    process.exit(2)
  }
  return names.filter((name) => given.length === 0 || given.includes(name))
}

/** A number that grows from run to run. A clone on GitHub has one commit only. */
function turn() {
  return Number(process.env['GITHUB_RUN_NUMBER'] ?? spawnSync('git', ['rev-list', '--count', 'HEAD'], { encoding: 'utf8' }).stdout) || 0
}

/** @param {Name} name */
function test(name) {
  const { spec, environment, tests } = engines[name]
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'headrace-engine-'))
  try {
    // PostgreSQL runs as another user.
    fs.chmodSync(folder, 0o755)
    const prefix = path.join(folder, name)
    const failure = install(spec, prefix)
    if (failure !== null) return `skipped: ${failure}`
    const env = { ...process.env, ...environment(path.join(prefix, 'bin')) }
    const { status } = spawnSync(process.execPath, ['node_modules/vitest/vitest.mjs', 'run', ...tests], { stdio: 'inherit', env })
    return status === 0 ? 'passed' : 'failed'
  } finally {
    fs.rmSync(folder, { recursive: true, force: true })
  }
}

/**
 * Null when it is installed; else why not.
 * @param {string} spec
 * @param {string} prefix
 */
function install(spec, prefix) {
  console.log(`Installing ${spec} …`)
  const { status, error } = spawnSync(
    'micromamba',
    ['create', '--quiet', '--yes', '--prefix', prefix, '--override-channels', '--channel', 'conda-forge', spec],
    { stdio: ['ignore', 'ignore', 'inherit'], timeout: installMsMax },
  )
  if (status === 0) return null
  return error !== undefined && 'code' in error && error.code === 'ENOENT' ? 'micromamba is not on PATH' : 'micromamba could not install it'
}
