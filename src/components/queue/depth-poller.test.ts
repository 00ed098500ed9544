import { expect, it } from 'vitest'
import { DepthPoller } from './depth-poller.ts'

it('a topic that fails or hangs does not block the polls of other topics, and is never polled twice at once', async () => {
  const poller = new DepthPoller()
  let silences = 0
  const silent = (): Promise<never> =>
    new Promise(() => {
      silences += 1
    })
  for (let time = 0; time < 5; time++) void poller.poll('silent', silent)
  await expect(poller.poll('broken', () => Promise.reject(new Error('No.')))).rejects.toThrow('No.')
  let [running, most] = [0, 0]
  const well = async (): Promise<[]> => {
    most = Math.max(most, ++running)
    await new Promise(setImmediate)
    running -= 1
    return []
  }
  expect(await Promise.all([...'abcdefgh'].map((name) => poller.poll(name, well)))).toHaveLength(8)
  expect([silences, most]).toEqual([1, 3])
})
