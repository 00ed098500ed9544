/** Tests follow-ups and internal commands in an app that reads its commands from Kafka. */
import { describe, expect, it } from 'vitest'
import { kafkaLog } from '../../src/entries/kafka.ts'
import { minute, ScriptApp, type Step } from '../support/owner/follow-ups/script-app.ts'
import { skipped, useKafka } from './harness.ts'

describe.skipIf(skipped)(`an app with Kafka in front${skipped}`, () => {
  const kafka = useKafka()

  it('applies the follow-ups of commands from the log, and takes no internal command from the log', async () => {
    await kafka.producer.makeTopic('script.commands', 1)
    const message = (type: string, step: Step) => ({ key: 'k', headers: { type, id: step.tag }, body: JSON.stringify(step) })
    const send = [
      { tag: 'cancelled', name: 'hold', afterMs: minute },
      { tag: 'timer', afterMs: minute },
      { to: 'performing', tag: 'charge', afterMs: 1 },
    ]
    await kafka.producer.send('script.commands', [
      message('internal', { tag: 'foreign' }),
      message('tables', { tag: 'hold', send }),
      message('tables', { tag: 'pay', cancel: ['hold'] }),
    ])
    const script = await ScriptApp.start('sqlite', { queue: kafkaLog({ url: kafka.server.url }) })
    await expect.poll(() => script.tagsAfter(0)).toEqual(['hold', 'pay'])
    expect(await script.tagsAfter(minute)).toEqual(['hold', 'pay', 'charge', 'timer'])
    await expect.poll(async () => (await script.app.status()).counts).toMatchObject({ deadEvents: 1, followUps: 0 })
  })
})
