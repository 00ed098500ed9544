/**
 * Withdraws the attention sources that a test file leaves behind, such as those of a coordinator that a test abandons
 * to simulate a crash. Files share a process, so the doctor of a later file's app would otherwise report them.
 */
import { type ChannelListener, channel } from 'node:diagnostics_channel'
import { afterAll } from 'vitest'

afterAll(() => {
  const offers = channel('headrace:attention-look')
  // Node has no public way to list the subscribers of a channel.
  const subscribers = (offers as { _subscribers?: ChannelListener[] })._subscribers ?? []
  for (const subscriber of [...subscribers]) offers.unsubscribe(subscriber)
})
