import { expect, it } from 'vitest'
import type { StoredFollowUp } from '../../home/follow-up-contract.ts'
import { recordsMax, StepLog } from './step-log.ts'

const rowOf = (id: string, number: number, position: number) =>
  ({ id, number, command: 'c', lane: '', dueAt: 0, cause: { command: 'c', id: 'a', position } }) as StoredFollowUp

it('keeps the latest record of each step when the ring wraps, and tells which senders it has forgotten', () => {
  const log = new StepLog()
  log.addStored([rowOf('old.0', 2, 1)])
  log.addStored(Array.from({ length: recordsMax - 1 }, (_, index) => rowOf('new.0', 4 + index, 3)))
  expect([log.forgottenUpTo, log.ofFlow(1).size]).toEqual([0, 1])

  log.addStored([rowOf('new.0', 1e6, 3)])
  expect([log.forgottenUpTo, log.ofFlow(1).size]).toEqual([2, 0])
  expect([...log.ofFlow(3).values()]).toMatchObject([{ number: 1e6 }])
})
