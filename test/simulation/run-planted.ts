/**
 * Implements `npm run simulate -- planted [RULE …]`, which reports whether the simulation detects each planted fault,
 * and with which seed.
 */
import path from 'node:path'
import { findPlanted, simulationFaults } from './planted.ts'
import { wrapped } from './text.ts'

const seedsMax = 300

const named = process.argv.slice(3)
const unknown = named.find((rule) => !Object.hasOwn(simulationFaults, rule))
if (unknown !== undefined) {
  process.stderr.write(`There is no planted fault '${unknown}'. There are: ${Object.keys(simulationFaults).join(', ')}.\n`)
  process.exit(2)
}
let missed = 0
for (const rule of named.length > 0 ? named : Object.keys(simulationFaults)) {
  const { violation, output } = await findPlanted(path.join(import.meta.dirname, '../..'), rule, ['--seeds', String(seedsMax)])
  if (violation === null) missed += 1
  process.stdout.write(`${wrapped(`${rule}: ${violation ?? `not found. ${output.trim().replaceAll('\n', ' ')}`}`, 2)}\n`)
}
process.exitCode = missed > 0 ? 1 : 0
