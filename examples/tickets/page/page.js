/** A live seat map. A click only sends a command. The page changes when the next map arrives, as it does for every other viewer. */
const $ = (id) => document.getElementById(id)
const randomId = () => Math.random().toString(36).slice(2)

// This example has no sign-in, so each window invents a name.
sessionStorage.user ??= `guest-${randomId().slice(0, 4)}`
const user = new URLSearchParams(location.search).get('user') ?? sessionStorage.user
const event = 'gala'

function watchSeats() {
  const source = new EventSource(`/queries/seat.map?event=${event}`)
  source.onmessage = ({ data }) => draw(JSON.parse(data))
  source.onopen = () => show('connection', 'Live')
  source.onerror = () => {
    show('connection', 'Reconnecting…')
    // An EventSource reconnects by itself, but gives up after an error status, such as a proxy's 502 while no node is running.
    if (source.readyState === EventSource.CLOSED) setTimeout(watchSeats, 1000 + Math.random() * 2000)
  }
}

function draw(seats) {
  for (const [index, ticket] of seats.entries()) {
    // The buttons are reused, so that the keyboard focus stays where it is.
    const button = $('seats').children[index] ?? addSeat(index + 1)
    button.className = `seat ${ticket?.buyer === user ? 'mine' : (ticket?.state ?? 'free')}`
    button.title = `Seat ${index + 1}, ${ticket === null ? 'free' : `${ticket.state}, ${ticket.buyer}`}`
    button.ariaLabel = button.title
    button.ariaDisabled = String(ticket !== null)
  }
  const mine = seats.findIndex((ticket) => ticket?.buyer === user)
  show('summary', `${seats.filter((ticket) => ticket === null).length} of ${seats.length} seats are free. You are ${user}.`)
  show('ticket', mine < 0 ? 'Choose a seat.' : `Your ticket: seat ${mine + 1}, ${seats[mine].state}.`)
  $('pay').hidden = seats[mine]?.state !== 'held'
}

function addSeat(seat) {
  const button = document.createElement('button')
  button.textContent = seat
  button.onclick = () => button.ariaDisabled === 'false' && send('ticket.hold', { event, seat })
  return $('seats').appendChild(button)
}

/** Leaves an unchanged text alone, because a screen reader would read it again. */
function show(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text
}

async function send(command, input) {
  const headers = { 'content-type': 'application/json', 'idempotency-key': randomId(), 'x-forwarded-user': user }
  try {
    const response = await fetch(`/commands/${command}`, { method: 'POST', headers, body: JSON.stringify(input) })
    const { detail, code } = await response.json()
    show('problem', detail ?? code ?? '')
  } catch {
    show('problem', 'The shop does not respond. Try again.')
  }
}

$('pay').onclick = () => send('ticket.pay', { event, card: 'visa' })
watchSeats()
