/** Removes what a test file leaves behind in the process and on the servers, which later files share. */
import { type Channel, type ChannelListener, channel } from 'node:diagnostics_channel'
import { afterAll } from 'vitest'
import { trackTests } from './concurrent.ts'
import { deleteBorrowed } from './shared-servers.ts'

// Withdraw the attention sources of earlier files, such as those of a coordinator that a test abandons to simulate a crash.
// The doctor and the console would otherwise report them. Node has no public way to list the subscribers of a channel.
const attentionChannel: Channel & { _subscribers?: ChannelListener[] } = channel('headrace:attention-look')
for (const subscriber of [...(attentionChannel._subscribers ?? [])]) attentionChannel.unsubscribe(subscriber)

// Work that an earlier test left running cannot be removed, but its events can be recognized and ignored.
trackTests()

afterAll(deleteBorrowed)
