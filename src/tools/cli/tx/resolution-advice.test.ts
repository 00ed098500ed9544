import { expect, it } from 'vitest'
import type { Deployment } from '../../../components/transaction/coordinator/deployment-databases.ts'
import type { Doubt } from '../../../components/transaction/coordinator/in-doubt.ts'
import type { Terminal } from '../shell/terminal.ts'
import { resolutionAdvice } from '../../../components/transaction/coordinator/resolution-advice.ts'
import { printDoubt } from './render.ts'

const claimed = { decisions: async () => [{ participants: ['shop'] }] }
const deployment = { name: 'shop', participants: new Map([['stock', claimed]]) } as unknown as Deployment

/**
 * Returns the output of `headrace tx show` for a transaction that is prepared in the database 'stock'. `others`
 * contains its states in the other databases.
 */
async function render(others: Record<string, 'away' | 'committed'>, { home = null as string | null, mayHaveFiles = false } = {}) {
  const states = Object.entries({ stock: 'prepared' as const, ...others })
  const doubt: Doubt = {
    ...{ gid: 'g', node: 'n', incarnation: 'i', decision: null, since: null, message: '', home },
    state: home === null ? 'home-unknown' : 'away',
    verdict: Object.values(others).includes('committed') ? 'commit' : null,
    branches: states.map(([participant, state]) => ({ participant, state, preparedAt: null })),
  }
  const lines: string[] = []
  const terminal = { print: (line = '') => void lines.push(line), style: (_: unknown, text: string) => text } as unknown as Terminal
  const advice = await resolutionAdvice(deployment, doubt, mayHaveFiles)
  printDoubt(terminal, doubt, advice)
  for (const line of advice?.why ?? []) expect(`  ${line}`.length).toBeLessThanOrEqual(80)
  const text = lines.join('\n')
  return { advice, text, offered: [...text.matchAll(/tx resolve g (\w+)/g)].map(([, verdict]) => verdict) }
}

it('recommends no verdict as safe while home was not found but may still exist', async () => {
  const { advice, text, offered } = await render({})
  expect(advice).toMatchObject({ verdict: null, ifHomeIsLost: 'abort' })
  expect(text).toMatch(/No verdict is safe while home may exist.*Only if home is lost for good:\n/s)
  expect(offered).toEqual(['abort'])
})

it('recommends no verdict if a SQLite file of the app may have committed its branch', async () => {
  const { advice, text, offered } = await render({}, { mayHaveFiles: true })
  expect(advice).toMatchObject({ verdict: null, ifHomeIsLost: null })
  expect(text).toContain('SQLite file')
  expect(offered).toEqual(['commit', 'abort'])
})

it('recommends the verdict that a committed branch proves', async () => {
  expect(await render({ wallet: 'committed' })).toMatchObject({ advice: { verdict: 'commit' }, offered: ['commit'] })
})

it('offers no verdict that would be refused because a database does not respond', async () => {
  const text = expect.stringContaining('No verdict is safe: the transaction may have ended in an unreachable database') as string
  expect(await render({ wallet: 'away' })).toMatchObject({ text, offered: [] })
  expect(await render({ wallet: 'away', orders: 'away' }, { home: 'orders' })).toMatchObject({ text, offered: [] })
  expect(await render({ orders: 'away' }, { home: 'orders' })).toMatchObject({ offered: ['commit', 'abort'] })
})
