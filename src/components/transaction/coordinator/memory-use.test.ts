import { expect, it } from 'vitest'
import { afterTest } from '../../../../test/support/apps.ts'
import { promotedShare } from '../../../../test/support/old-generation.ts'
import { MemoryParticipant, MemoryStore } from '../../../entries/memory.ts'
import { createCoordinator } from './coordinator.ts'

async function open() {
  const coordinator = await createCoordinator({
    deployment: 'shop',
    databases: [new MemoryParticipant('orders', new MemoryStore('orders', {}), { tables: {} })],
    recovery: false,
  })
  afterTest(() => coordinator.close())
  return coordinator
}

it('lets a finished transaction be collected young', async () => {
  const coordinator = await open()
  expect(await promotedShare((payload) => coordinator.transaction({}, async () => payload.length))).toBeLessThan(0.5)
})

it('gives each transaction its own signal, which a copy of tx keeps', async () => {
  const coordinator = await open()
  const signalsOf = () => coordinator.transaction({}, async (tx) => [tx.signal, { ...tx }.signal])
  const [[first, copied], [second]] = await Promise.all([signalsOf(), signalsOf()])
  expect(first).toBeInstanceOf(AbortSignal)
  expect(copied).toBe(first)
  expect(second).not.toBe(first)
})
