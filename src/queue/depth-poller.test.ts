import { expect, it } from 'vitest'
import { DepthLooks } from './depth-poller.ts'

it('a topic that fails or is silent hides no other one, and is not asked twice at once', async () => {
  const looks = new DepthLooks()
  let silences = 0
  const silent = (): Promise<never> =>
    new Promise(() => {
      silences += 1
    })
  for (let time = 0; time < 5; time++) void looks.at('silent', silent)
  await expect(looks.at('broken', () => Promise.reject(new Error('No.')))).rejects.toThrow('No.')
  let [running, most] = [0, 0]
  const well = async (): Promise<[]> => {
    most = Math.max(most, ++running)
    await new Promise(setImmediate)
    running -= 1
    return []
  }
  expect(await Promise.all([...'abcdefgh'].map((name) => looks.at(name, well)))).toHaveLength(8)
  expect([silences, most]).toEqual([1, 3])
})
