/**
 * Implements `npm run simulate -- planted [FAULT …]`. Checks that the pinned seed of each planted fault still detects
 * it. If a change of the code has given that seed another history, searches for a new seed, and pins it.
 */
import { writeFileSync } from 'node:fs'
import { findPlanted, pinnedSeeds, pinnedSeedsFile, simulationFaults } from './planted.ts'
import { wrapped } from './text.ts'

const seedsMax = 500

const all = Object.keys(simulationFaults)
const named = process.argv.slice(3)
const unknown = named.find((name) => !all.includes(name))
if (unknown !== undefined) {
  process.stderr.write(`${wrapped(`There is no planted fault '${unknown}'. There are: ${all.join(', ')}.`)}\n`)
  process.exit(2)
}
const seeds = { ...pinnedSeeds }
for (const name of named.length > 0 ? named : all) {
  const pinned = seeds[name]
  const found = (pinned === undefined ? null : await findPlanted(name, pinned, 1)) ?? (await findPlanted(name, 1, seedsMax))
  if (found === null) {
    process.stdout.write(`${name}: not found in ${seedsMax} histories.\n`)
    process.exitCode = 1
    continue
  }
  process.stdout.write(`${name}: ${found.seed === pinned ? 'seed' : 'new seed'} ${found.seed} violates '${found.rule}'.\n`)
  seeds[name] = found.seed
  writeFileSync(pinnedSeedsFile, `${JSON.stringify(seeds, all, 2)}\n`)
}
