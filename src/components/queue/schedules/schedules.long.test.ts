import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { queueEngines } from '../../../../test/support/queue-engines.ts'
import { createQueue, type Queue } from '../queue.ts'

const soon = { timeout: 30_000, interval: 10 }
const timeOf = (text: string): number => Date.parse(`${text}Z`)

for (const { title, isMissing, createStore } of queueEngines)
  describe.skipIf(isMissing)(`a schedule on ${title}`, () => {
    async function staged() {
      const engine = await createStore()
      vi.useFakeTimers({ toFake: ['Date'] })
      onTestFinished(() => void vi.useRealTimers())
      const open = async (): Promise<Queue> => {
        const queue = createQueue({ engine: engine(), onError: () => {} })
        onTestFinished(() => queue.close())
        await queue.declare('bills', { partitions: 1 })
        return queue
      }
      const own = await open()
      const seen: string[] = []
      await own.consumer.run('bills', ({ id }) => void seen.push(id.replace(/^bill@|:00.000Z$/g, '')))
      const clock = (time: string): unknown => vi.setSystemTime(timeOf(time))
      const start = async (time: string, cron: string, timezone = 'UTC'): Promise<Queue> => {
        clock(time)
        const queue = await open()
        await queue.schedule('bill', { topic: 'bills', key: 'k', message: 1, cron, timezone })
        return queue
      }
      return {
        clock,
        start,
        visit: async (...how: Parameters<typeof start>) => (await start(...how)).close(),
        /** Reports a scheduled time to the engine with the default rule, which stores no span. */
        async older(id: string): Promise<void> {
          const message = { partition: 0, key: 'k', id, headers: {}, body: '1', publishedAt: 1, availableAt: null }
          await (await own.engine.open('bills')).appendDue('bill', timeOf(id), message)
        },
        reaches: (time: string) => expect.poll(() => seen, soon).toContain(time),
        async published(): Promise<string[]> {
          await own.producer.publish('bills', 1, { key: 'k', id: 'end' })
          await expect.poll(() => seen, soon).toContain('end')
          return seen.slice(0, -1)
        },
      }
    }

    it('starts at its next scheduled time when its definition is changed or reverted', async () => {
      const { visit, published } = await staged()
      await visit('2021-05-01T12:00', '0 3 * * *')
      await Promise.all([1, 2, 3].map(() => visit('2021-05-02T12:00', '0 3 * * *')))
      await visit('2021-05-02T12:01', '0 3,4 * * *')
      await visit('2021-05-02T12:02', '0 3,4 * * *')
      await visit('2021-05-02T12:03', '0 3,4 * * *', 'America/New_York')
      await visit('2021-05-03T12:00', '0  3,4 * * *', 'America/New_York')
      await visit('2021-05-04T03:30', '0 3 * * *')
      expect(await published()).toEqual(['2021-05-02T03:00', '2021-05-03T08:00'])
    })

    it('keeps publishing after the clock of its process was ahead and has been corrected', async () => {
      const { start, clock, reaches, published } = await staged()
      await start('2021-05-01T02:59:59.950', '0 3 * * *')
      clock('2022-04-30T12:00')
      await reaches('2022-04-30T03:00')
      // Move the clock back and forth across the scheduled time, because the test cannot know when the scheduler reads the clock.
      let turns = 0
      const running = setTimeout(() => {
        clock(turns++ % 2 === 0 ? '2021-05-01T02:59:59.800' : '2021-05-01T03:00')
        running.refresh()
      }, 130)
      await reaches('2021-05-01T03:00').finally(() => clearTimeout(running))
      expect(await published()).toEqual(['2022-04-30T03:00', '2021-05-01T03:00'])
    })

    it('continues from the record of the default rule, even if that rule is used again later', async () => {
      const { visit, older, published } = await staged()
      await older('2021-05-01T03:00')
      await visit('2021-05-02T12:00', '0 3 * * *')
      await older('2021-05-02T03:00')
      await older('2021-05-03T03:00')
      await visit('2021-05-03T12:00', '0 3 * * *')
      await older('2022-01-01T03:00')
      await visit('2021-05-04T12:00', '0 3 * * *')
      expect(await published()).toEqual(['2021-05-02T03:00', '2021-05-03T03:00', '2022-01-01T03:00', '2021-05-04T03:00'])
    })

    it('publishes fixed times only once in the hour that repeats when daylight saving ends, across restarts', async () => {
      const { visit, published } = await staged()
      for (const time of ['00:00', '00:16', '00:46', '01:16', '01:46']) await visit(`2021-10-31T${time}`, '15,45 2 * * *', 'Europe/Berlin')
      expect(await published()).toEqual(['2021-10-31T00:15', '2021-10-31T00:45'])
    })
  })
