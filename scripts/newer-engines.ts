/**
 * `npm run test:newer`: runs the database, queue, lock and cache suites on newer engine versions than Debian provides.
 * micromamba installs each engine from conda-forge into a temporary folder. An engine that cannot be installed is
 * skipped, and is listed as skipped in the final summary. With HEADRACE_CASES=all, a skipped engine fails the run.
 * The engines whose tests mostly wait run one after another, beside the other engines.
 *
 *   npm run test:newer                   all engines
 *   npm run test:newer -- mysql valkey   only the named engines
 */
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import fs from 'node:fs'
import os from 'node:os'
import path from 'node:path'
import { newerEngines as engines } from './newer-engine-table.ts'

process.chdir(path.join(import.meta.dirname, '..'))

const installMsMax = 300_000

type Name = keyof typeof engines

interface Tested {
  readonly spec: string
  readonly outcome: string
}

const names = Object.keys(engines) as Name[]
const lanes = Map.groupBy(selectEngines(process.argv.slice(2)), (name) => engines[name].mostlyWaits)
const outcomes = (await Promise.all(lanes.values().map(testInTurn))).flat()
console.log('Newer engines:')
for (const { spec, outcome } of outcomes) console.log(`  ${spec.padEnd(18)} ${outcome}`)
const maySkip = process.env['HEADRACE_CASES'] !== 'all'
process.exitCode = outcomes.every(({ outcome }) => outcome === 'passed' || (maySkip && outcome !== 'failed')) ? 0 : 1

function selectEngines(requested: readonly string[]): Name[] {
  const unknown = requested.filter((name) => !Object.hasOwn(engines, name))
  if (unknown.length > 0) {
    console.error(`No such engine: ${unknown.join(', ')}. Engines: ${names.join(', ')}.`)
    process.exit(2)
  }
  return names.filter((name) => requested.length === 0 || requested.includes(name))
}

async function testInTurn(lane: readonly Name[]): Promise<Tested[]> {
  const tested: Tested[] = []
  for (const name of lane) tested.push({ spec: engines[name].spec, outcome: await test(name) })
  return tested
}

async function test(name: Name): Promise<string> {
  const { spec, environment, tests } = engines[name]
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'headrace-engine-'))
  try {
    // PostgreSQL runs as another user, who must be able to read the folder.
    fs.chmodSync(folder, 0o755)
    const prefix = path.join(folder, name)
    const failure = install(spec, prefix)
    if (failure !== null) return `skipped: ${failure}`
    // More rounds would find nothing that depends on the engine's version.
    const env = { ...process.env, HEADRACE_CASES: '', ...environment(path.join(prefix, 'bin')) }
    const vitest = spawn(process.execPath, ['node_modules/vitest/vitest.mjs', 'run', ...tests], { stdio: 'inherit', env })
    const [status] = await once(vitest, 'exit')
    return status === 0 ? 'passed' : 'failed'
  } finally {
    fs.rmSync(folder, { recursive: true, force: true })
  }
}

/** Installs an engine. Returns null on success, or the reason for the failure. */
function install(spec: string, prefix: string): string | null {
  console.log(`Installing ${spec} …`)
  const { status, error } = spawnSync(
    'micromamba',
    ['create', '--quiet', '--yes', '--prefix', prefix, '--override-channels', '--channel', 'conda-forge', spec],
    { stdio: ['ignore', 'ignore', 'inherit'], timeout: installMsMax },
  )
  if (status === 0) return null
  return error !== undefined && 'code' in error && error.code === 'ENOENT' ? 'micromamba is not on PATH' : 'micromamba could not install it'
}
