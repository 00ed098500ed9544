import { expect, it, onTestFinished } from 'vitest'
import { queueEngines } from '../../../../test/support/queue-engines.ts'
import { createQueue } from '../queue.ts'

for (const { title, isMissing, createStore } of queueEngines)
  it.skipIf(isMissing)(`stores 100,000 concurrently published messages when publishers wait for capacity, on ${title}`, async () => {
    const queue = createQueue({ engine: (await createStore())(), onFull: 'wait' })
    onTestFinished(() => queue.close())
    const topic = await queue.declare('mails', { partitions: 1 })
    await Promise.all(Array.from({ length: 100_000 }, (_, index) => queue.producer.publish('mails', index)))
    await expect.poll(async () => (await topic.counts()).reduce((sum, { depth }) => sum + depth, 0)).toBe(100_000)
  })
