/** Tests how a saga log in a database handles lost commits. The tests use an in-memory database that loses commits on demand. */
import { expect, it } from 'vitest'
import { type MemoryOptions, MemoryParticipant, MemoryStore } from '../../../entries/memory.ts'
import { participantSagaLog } from './sql-saga-log.ts'

function open(options: Partial<MemoryOptions> = {}) {
  const store = new MemoryStore('sagas', { saga_run: { key: 'id' } })
  const log = participantSagaLog(new MemoryParticipant('sagas', store, { tables: {}, ...options }))
  const start = (id: string) => log.start({ id, name: 'saga/pay', gid: 'test_1', input: '{}', owner: 'me' })
  return { store, log, start }
}

it('retains the abort marker that prevents a late commit', async () => {
  let commits = 0
  const { store, log, start } = open({ fault: (call) => (call === 'commit' && ++commits === 1 ? 'lost-before' : null) })
  expect(await start('one')).toMatchObject({ created: true })
  await log.close()
  expect([...store.markers.values()]).toEqual(['aborted'])
})

it('retries the deletion of markers after a failure', async () => {
  let forgets = 0
  const { store, log, start } = open({ fault: (call) => (call === 'forget' && ++forgets === 1 ? 'lost-before' : null) })
  for (let number = 0; number < 50; number += 1) await start(`run-${number}`)
  await log.close()
  expect(store.markers.size).toBe(0)
})

it('makes every close() call wait for the writes in flight, and refuses later writes', async () => {
  const { store, log, start } = open({ delayMs: () => 1 })
  const first = Promise.all([start('one'), log.close()])
  await log.close()
  expect(store.rows('saga_run')).toHaveLength(1)
  await expect(log.leave('me')).rejects.toMatchObject({ code: 'stopping' })
  await first
})

it('closes after the first database failure, however many writes are waiting', async () => {
  let begins = 0
  const { log, start } = open({ fault: (call) => (call === 'begin' && ++begins > 0 ? 'lost-before' : null) })
  await Promise.all([Promise.allSettled([start('one'), start('one'), start('one')]), log.close()])
  expect(begins).toBe(1)
})
