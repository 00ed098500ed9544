import { join } from 'node:path'
import { expect, it, vi } from 'vitest'
import { z } from 'zod'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import { accept, command, defineApp } from '../entries/index.ts'
import { trackValidation } from '../link/input-validation-tracker.ts'
import type { Caller } from '../link/contract.ts'
import { OwnerHeartbeats, type PreviousMessageRefs, previousOwnerMessages, previousOwnerOf } from './owner-heartbeats.ts'
import { HeartbeatReader } from './heartbeat-file.ts'

function watched(past?: PreviousMessageRefs) {
  const folder = temporaryFolder()
  const files = { batchHeartbeatFile: join(folder, 'batch'), validationHeartbeatFile: join(folder, 'check') }
  const [batch, check] = [new HeartbeatReader(files.batchHeartbeatFile), new HeartbeatReader(files.validationHeartbeatFile)]
  afterTest(() => [batch.close(), check.close()])
  const long = command('long', { input: z.object({}), key: () => 'k', timeoutMs: 100_000, run: () => accept() })
  const watch = new OwnerHeartbeats(files, defineApp({ name: 'watched', commands: [long] }).definition, past)
  return { watch, check, ended: () => ({ killed: false, heartbeats: [batch.read(), check.read()] }) }
}

it('misses its heartbeat if the event loop is blocked for longer than any handler plus a commit may take', () => {
  const { watch, check } = watched()
  watch.tick()
  expect([0, 150_000, 170_000].map((now) => check.isLate(now, 100))).toEqual([false, false, true])
})

it('remembers a message that crashed one owner after a different message has crashed the next owner', () => {
  const { watch, ended } = watched()
  watch.validationStarted(7, [1])
  const first = previousOwnerOf(ended())
  watch.validationStarted(7, [2])
  const { verdict } = previousOwnerMessages(previousOwnerOf(ended(), first.sent))
  expect([1, 2, 3].map((number) => verdict(7, number))).toEqual(['guilty', 'guilty', null])
})

it('flushes the outcomes when a batch ends, so that they do not wait for the validation of new inputs', () => {
  const { watch } = watched()
  const flush = vi.fn()
  watch.batchStarted([], [], 500)
  watch.setFlush(flush)
  watch.batchEnded()
  expect(flush).toHaveBeenCalledOnce()
})

it('is required to write heartbeats from its first validation on', () => {
  const { watch, check } = watched()
  watch.validationStarted(7, [1])
  watch.validationEnded()
  expect([0, 170_000].map((now) => check.isLate(now, 100))).toEqual([false, true])
})

it('does not suspect the commands of a waiting batch if a validation crashed the process', () => {
  const { watch, ended } = watched()
  watch.batchStarted([{ sent: [7, 1] } as unknown as Caller], [5], 500)
  watch.validationStarted(7, [2])
  expect(previousOwnerOf(ended())).toMatchObject({ killed: true, suspects: [], sent: { inBatch: [], guilty: [[7, 2]] } })
})

it('suspects a batch that crashed its process, but a batch that was killed from outside only the second time', () => {
  const { watch, ended } = watched()
  const interrupt = (number: number, positions: number[], before?: PreviousMessageRefs, killed = true) => {
    watch.batchStarted([{ sent: [7, number] } as unknown as Caller], positions, 500)
    return previousOwnerOf({ ...ended(), killed }, before)
  }
  const innocent = { suspects: [], suspectCount: 0, sent: { inBatch: [] } }
  const first = interrupt(1, [5])
  expect(first).toMatchObject(innocent)
  expect(interrupt(2, [6], first.sent)).toMatchObject(innocent)
  expect(interrupt(1, [], first.sent)).toMatchObject({ suspects: [], suspectCount: 1, sent: { inBatch: [[7, 1]] } })
  expect(interrupt(2, [5, 6], first.sent)).toMatchObject({ suspects: [5, 6], suspectCount: 2, sent: { inBatch: [[7, 2]] } })
  expect(interrupt(1, [5], undefined, false)).toMatchObject({ suspects: [5], sent: { inBatch: [[7, 1]] } })
})

it('blames an async validation that never yields to the event loop, and stops writing heartbeats for it', async () => {
  vi.useFakeTimers({ toFake: ['performance'] })
  afterTest(() => vi.useRealTimers())
  const { watch, check, ended } = watched(previousOwnerOf(watched().ended()).sent)
  const turns = new Set<number>()
  const spin = async (): Promise<void> => {
    for (let n = 0; n < 5; n++) {
      await Promise.resolve()
      if (n === 0) vi.advanceTimersByTime(200_000)
      turns.add(check.read().sequence)
    }
  }
  watch.tick()
  await trackValidation(watch, 7, [1], spin)
  const { guilty } = previousOwnerOf(ended()).sent
  watch.tick()
  expect({ heartbeats: turns.size, guilty, follows: watch.tracksAsync }).toEqual({ heartbeats: 1, guilty: [[7, 1]], follows: false })
})
