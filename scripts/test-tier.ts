/**
 * Runs a tier of tests that needs several runs of Vitest, and ends with one summary for all of them. The reports of the
 * runs, with the time of every file, stay in `.cache/test-reports.jsonl`.
 *
 *   npm run test:ci               what CI runs after `npm test`
 *   npm run test:all              all files with all cases and a new seed, and the newer engines
 *   npm run test:all -- src/components/lock  only the files whose path contains one of the arguments
 */
import { spawnSync } from 'node:child_process'
import { randomInt } from 'node:crypto'
import fs from 'node:fs'
import path from 'node:path'
import { type Report, summaryOf } from './test-summary.ts'

process.chdir(path.join(import.meta.dirname, '..'))

const [tier, ...args] = process.argv.slice(2)
const reportsFile = path.resolve('.cache/test-reports.jsonl')
fs.mkdirSync(path.dirname(reportsFile), { recursive: true })
fs.writeFileSync(reportsFile, '')
process.env['TEST_REPORTS'] = reportsFile
if (tier === 'all') {
  const seed = process.env['HEADRACE_SEED'] || String(randomInt(2 ** 30))
  // With CI set, a missing server fails its tests instead of skipping them.
  Object.assign(process.env, { CI: 'true', HEADRACE_CASES: 'all', HEADRACE_SEED: seed })
  console.log(`HEADRACE_SEED=${seed}`)
}

const steps = [
  ['node_modules/vitest/vitest.mjs', 'run', `--mode=${tier}`, ...args],
  ...(args.length === 0 && tier === 'all' ? [['scripts/newer-engines.ts']] : []),
]

const failedSteps = steps.filter((step) => spawnSync(process.execPath, step, { stdio: 'inherit' }).status !== 0).length
const lines = fs.readFileSync(reportsFile, 'utf8').split('\n')
const reports = lines.flatMap((line): Report[] => (line === '' ? [] : [JSON.parse(line)]))
// A step that crashes writes no report.
if (reports.every(({ failed }) => failed === 0)) reports.push({ passed: 0, failed: failedSteps, skipped: 0, skipReasons: [], files: [] })
process.stdout.write(summaryOf(reports, performance.now()))
process.exitCode = reports.some(({ failed }) => failed > 0) ? 1 : 0
