/**
 * Benchmarks a command and a legacy endpoint that lock the same rows in opposite order. Measures each of them alone,
 * and both running concurrently. Run with `npm run bench -- neighbours`.
 */
import { startMariadb, startPostgres } from '../test/support/dev-servers/servers.ts'
import { bench, comparison, type ContenderFactory, shared } from './harness.ts'
import { openShop, type Shape } from './neighbours/shop.ts'

const engines = { PostgreSQL: startPostgres, MariaDB: startMariadb }

function sideBySide(engine: keyof typeof engines, form: Shape['form']) {
  const running = shared(async ({ directory, quick }) => {
    const server = await engines[engine]()
    try {
      const sizes = quick ? { connections: 4, callers: 8 } : { connections: 16, callers: 64 }
      const shop = await openShop(server.url, directory, { form, old: 'checkout', products: 1, customers: 1_000, pauseMs: 2, ...sizes })
      const close = async (): Promise<void> => {
        try {
          await shop.close()
        } finally {
          await server.stop()
        }
      }
      return { ...shop, close }
    } catch (error) {
      await server.stop()
      throw error
    }
  })
  const sides =
    (...names: readonly ('moved' | 'old')[]): ContenderFactory =>
    async (workplace) => {
      const shop = await running.enter(workplace)
      const seconds = workplace.quick ? 0.2 : 3
      const run = async () => {
        const msOf = (name: 'moved' | 'old'): number => (names.includes(name) ? seconds * 1_000 : 0)
        const [moved, old] = await Promise.all([shop.moved(msOf('moved')), shop.old(msOf('old'))])
        return {
          value: (names.includes('moved') ? moved : old).commits / seconds,
          longestMs: moved.longestMs,
          failures: moved.failures,
          oldRate: old.commits / seconds,
          oldLongestMs: old.longestMs,
          oldFailures: old.failures,
        }
      }
      return { run, close: () => running.leave() }
    }
  return comparison({
    unit: 'commits/s',
    contenders: { moved: sides('moved'), old: sides('old'), both: sides('moved', 'old') },
    figures: [
      { name: `${engine}, ${form} form: the command alone`, of: 'moved' },
      { name: '… its longest wait', of: 'moved', take: 'longestMs', unit: 'ms' },
      { name: 'the legacy endpoint alone', of: 'old' },
      { name: '… its longest wait', of: 'old', take: 'oldLongestMs', unit: 'ms' },
      { name: 'both: the command', of: 'both' },
      { name: '… its longest wait', of: 'both', take: 'longestMs', unit: 'ms' },
      { name: '… failed or refused', of: 'both', take: 'failures', unit: 'commands', goal: { atMost: 0 } },
      { name: 'both: the legacy endpoint', of: 'both', take: 'oldRate' },
      { name: '… its longest wait', of: 'both', take: 'oldLongestMs', unit: 'ms' },
      { name: '… deadlock victims', of: 'both', take: 'oldFailures', unit: 'transactions' },
    ],
  })
}

export default bench('neighbours', {
  libraries: ['pg', 'mysql2'],
  comparisons: (['PostgreSQL', 'MariaDB'] as const).flatMap((engine) => [sideBySide(engine, 'fast'), sideBySide(engine, 'plain')]),
})
