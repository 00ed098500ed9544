/** A chat room. The form only sends a command. The author sees the message when the next result arrives, like everyone else. */
import { createClient, watch } from 'headrace/client'

const $ = (id) => document.getElementById(id)
const parameters = new URLSearchParams(location.search)

// This example has no sign-in, so each window invents a name. A real page would send a token in `authorization`.
sessionStorage.user ??= `guest-${Math.random().toString(36).slice(2, 6)}`
const user = parameters.get('user') ?? sessionStorage.user
const room = parameters.get('room') ?? 'garden'
const client = createClient({ urls: '/', headers: { 'x-forwarded-user': user } })

async function enter() {
  $('room').textContent = `#${room}`
  $('user').textContent = `You are ${user}`
  await client.room.join({ room })
  $('send').disabled = false
  // The loop continues through lost connections and restarts. It throws only if the server refuses the query permanently.
  for await (const messages of watch(client.query.room.messages, { room })) draw(messages)
}

/** Each result has the latest 50 messages. Only the new messages are added, so that a screen reader reads each message once. */
function draw(messages) {
  const log = $('messages')
  const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40
  for (const { number, author, text } of messages.toReversed()) {
    if ($(`message-${number}`) !== null) continue
    const [bubble, name] = [document.createElement('p'), document.createElement('strong')]
    bubble.id = `message-${number}`
    bubble.classList.toggle('mine', author === user)
    // `append` inserts a string as text, so markup in a message has no effect.
    name.append(author)
    bubble.append(name, text)
    log.append(bubble)
  }
  while (log.children.length > messages.length) log.firstChild.remove()
  if (isAtEnd) log.scrollTop = log.scrollHeight
}

function showProblem({ message }) {
  $('problem').textContent = message
}

$('form').onsubmit = async (event) => {
  event.preventDefault()
  const text = $('text').value.trim()
  if (text === '') return
  $('text').value = ''
  $('problem').textContent = ''
  try {
    const outcome = await client.message.post({ room, text })
    if (outcome.status !== 'committed') throw new Error(`The message was not posted: ${outcome.code}.`)
  } catch (error) {
    $('text').value ||= text
    showProblem(error)
  }
}

enter().catch(showProblem)
