/** Draws the way of some orders from their requests to one commit. */
import { arrow, box, picture, text } from './svg.ts'

const stage = { top: 16, width: 178, height: 216, gap: 32 }
const leftOf = (index: number): number => 16 + index * (stage.width + stage.gap)
const middleOf = (index: number): number => leftOf(index) + stage.width / 2

/** Draws an order. Its letter and its colour stand for its key. */
function order(x: number, y: number, name: string): string[] {
  return [
    box(x, y, 34, 26, name.startsWith('A') ? 'teal' : 'amber'),
    text(x + 17, y + 18, name, { colour: 'paper', anchor: 'middle', weight: 600 }),
  ]
}

const orders = (x: number, y: number, names: readonly string[], step: number): string[] =>
  names.flatMap((name, index) => order(x + index * step, y, name))

const rows = (x: number, names: readonly string[]): string[] =>
  names.flatMap((name, index) => [
    box(x + 12, 64 + index * 34, stage.width - 24, 28, 'paper'),
    text(x + stage.width / 2, 83 + index * 34, name, { anchor: 'middle' }),
  ])

const stages: readonly { title: string; caption: readonly string[]; draw(x: number): string[] }[] = [
  {
    title: 'Many requests',
    caption: ['Each has an id and a key.', 'A2 is sent twice.'],
    draw: (x) => [
      ...orders(x + 34, 64, ['A1', 'B1'], 68),
      ...orders(x + 14, 99, ['A2', 'A3', 'A2'], 58),
      ...orders(x + 46, 134, ['B2', 'A4'], 62),
    ],
  },
  {
    title: 'In order per key',
    caption: ['A repeated id gets the', 'first outcome.'],
    draw: (x) => [...orders(x + 15, 80, ['A1', 'A2', 'A3', 'A4'], 38), ...orders(x + 15, 118, ['B1', 'B2'], 38)],
  },
  {
    title: 'One batch',
    caption: ['Your handler is written', 'for a single command.'],
    draw: (x) => rows(x, ['shared reads', 'your handler × 6', 'merged writes']),
  },
  {
    title: 'One commit',
    caption: ['In your own databases,', 'all or nothing.'],
    draw: (x) => rows(x, ['your rows', 'ids and outcomes', 'timers and events']),
  },
]

export function writePathDiagram(): string {
  const bottom = stage.top + stage.height
  return picture('The write path of Headrace', 300, [
    ...stages.flatMap(({ title, caption, draw }, index) => [
      box(leftOf(index), stage.top, stage.width, stage.height, 'panel', 8),
      text(middleOf(index), 46, title, { size: 16, anchor: 'middle', weight: 600 }),
      ...draw(leftOf(index)),
      ...caption.map((line, row) => text(middleOf(index), 192 + row * 19, line, { colour: 'muted', size: 13, anchor: 'middle' })),
      ...(index === 0 ? [] : [arrow(`M${leftOf(index) - stage.gap + 4} 112 h${stage.gap - 8}`)]),
    ]),
    arrow(`M${middleOf(3)} ${bottom + 4} v24 H${middleOf(0)} v-24`),
    text(middleOf(1.5), bottom + 50, 'After the commit, each caller gets its own outcome.', { colour: 'muted', anchor: 'middle' }),
  ])
}
