/** A saga that completes, one that is undone, and a TCC; their journal in a file and in memory. */
import assert from 'node:assert/strict'
import { memorySagaLog } from 'headrace/memory'
import { sqliteSagaLog } from 'headrace/sqlite'
import { createOrchestrator, defineSaga, defineTcc, StepRefused } from 'headrace/transaction'
import { z } from 'zod'

const calls: string[] = []
const note = (call: string) => () => void calls.push(call)
const input = z.object({ person: z.string() })

const trip = defineSaga('trip', {
  input,
  steps: (saga) =>
    saga
      .step('flight', { do: ({ input }) => `seat of ${input.person}`, undo: ({ result }) => void calls.push(`cancel ${result}`) })
      .step('hotel', {
        do({ input, results }) {
          if (input.person === 'bob') throw new StepRefused('full')
          return `room after ${results.flight}`
        },
        undo: () => {},
      }),
})

const order = defineTcc('order', {
  input,
  participants: (tcc) => tcc.participant('stock', { try: note('try'), confirm: note('confirm'), cancel: note('cancel') }),
})

for (const log of [sqliteSagaLog({ file: 'sagas.sqlite' }), memorySagaLog()]) {
  const orchestrator = createOrchestrator({ deployment: 'shop', log, runs: [trip, order] })
  const ann = await (await orchestrator.start(trip, 'trip-1', { person: 'ann' })).wait()
  assert.deepEqual(ann.status === 'completed' && { ...ann.results }, { flight: 'seat of ann', hotel: 'room after seat of ann' })
  const bob = await (await orchestrator.start(trip, 'trip-2', { person: 'bob' })).wait()
  assert.equal(bob.status, 'undone')
  for (const _ of ['once', 'again']) {
    const end = await (await orchestrator.start(order, 'order-1', { person: 'ann' })).wait()
    assert.equal(end.status, 'completed')
  }
  assert.deepEqual(calls.splice(0), ['cancel seat of bob', 'try', 'confirm'])
  await orchestrator.close()
}
