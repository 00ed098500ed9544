import { expect, it } from 'vitest'
import { Cursors } from './cursors.ts'
import { noTopicId } from './topics.ts'

function cursorsAt(position: string, topicId: string): Cursors {
  const cursors = new Cursors(new Map([['orders/0', position]]), [], () => undefined)
  cursors.update('orders', [{ topic: 'orders', topicId, index: 0, leader: null, leaderEpoch: 0, replicas: 1 }])
  return cursors
}

it('stores the id that a topic gets with an upgrade of the brokers, and then notices when the topic is recreated', () => {
  const position = cursorsAt(`${noTopicId}:5:0`, 'first').entries[0]?.position ?? ''
  for (const topicId of ['first', noTopicId])
    expect(cursorsAt(position, topicId).all.get('orders/0')).toMatchObject({ topicId: noTopicId, from: { offset: 5 } })
  expect(cursorsAt(position, 'second').stopError?.message).toContain('was recreated')
})
