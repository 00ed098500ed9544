/**
 * Runs many seeds of the test with a second writer (race.ts), and prints the numbers of seeds, commands and failures.
 *
 *   HEADRACE_MINUTES=60 npm run test:all -- second-writer/race.long -t postgres    runs fresh seeds for an hour for each set of themes
 *   HEADRACE_SEED=7 HEADRACE_SEEDS=1 npm test -- second-writer/race.long -t postgres    repeats one seed
 */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../../support/dev-servers/servers.ts'
import { testSeed } from '../../support/random-seed.ts'
import { skipSuffix } from '../../crash/disk.ts'
import { startRace } from './race.ts'

const minutes = Number(process.env['HEADRACE_MINUTES'] ?? 0)
const seedCount = Number(process.env['HEADRACE_SEEDS'] ?? 5)
const isManual = minutes > 0 || process.env['HEADRACE_SEEDS'] !== undefined

describe.each(['sqlite', 'postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = engine === 'sqlite' ? null : serverMissing(engine)
  // Each seed has its own timeout.
  it.skipIf(missing !== null).for(['rows', 'lists'] as const)(
    `every history of %s with a second writer is serializable${skipSuffix(missing)}`,
    { timeout: 0 },
    async (themeSet) => {
      const { failureAt, counts } = await startRace(engine)
      const endAt = performance.now() + minutes * 60_000
      const failedSeeds: number[] = []
      const isOver = (): boolean => (minutes > 0 ? performance.now() > endAt : counts.seeds >= seedCount)
      for (let seed = testSeed; !isOver(); seed++) {
        const failure = await failureAt(seed, themeSet)
        if (failure === null) continue
        failedSeeds.push(seed)
        console.log(
          `${failure}\nTo repeat: HEADRACE_SEED=${seed} HEADRACE_SEEDS=1 npm test -- second-writer/race.long -t '${engine} .*${themeSet}'`,
        )
      }
      const { seeds, commands, programTransactions, lockWaits } = counts
      if (isManual)
        console.log(
          `${engine}, ${themeSet}: ${seeds} seeds from ${testSeed}, ${commands} commands, ${programTransactions} transactions of SQL programs, ${lockWaits} lock waits, ${failedSeeds.length} failures`,
        )
      expect(failedSeeds).toEqual([])
    },
  )
})
