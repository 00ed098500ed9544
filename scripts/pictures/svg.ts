/**
 * The shapes and colours of the README's pictures. A picture follows the viewer's colour scheme. It also has its own
 * background, so that it stays readable on a page whose scheme differs.
 */
export const pictureWidth = 840

const light = { paper: '#ffffff', panel: '#f3f5f7', grey: '#a8b1bb', ink: '#1f2328', muted: '#59636e', teal: '#0b7285', amber: '#a85800' }
const dark = { paper: '#0d1117', panel: '#1a212b', grey: '#656c76', ink: '#f0f6fc', muted: '#9ea7b3', teal: '#3bc9db', amber: '#f5b04c' }

export type Colour = keyof typeof light

interface TextStyle {
  readonly colour?: Colour
  readonly size?: number
  readonly anchor?: 'start' | 'middle' | 'end'
  readonly weight?: 400 | 600
}

const escapeXml = (value: string): string => value.replace(/[&<>]/g, (character) => `&#${character.charCodeAt(0)};`)

function styleRules(palette: typeof light): string {
  const fills = Object.entries(palette).map(([name, value]) => `.${name} { fill: ${value} }`)
  return [...fills, `.line { fill: none; stroke: ${palette.muted}; stroke-width: 1.5 }`].join(' ')
}

export function picture(title: string, height: number, shapes: readonly string[]): string {
  return `<svg xmlns="http://www.w3.org/2000/svg" width="${pictureWidth}" height="${height}" viewBox="0 0 ${pictureWidth} ${height}" role="img">
<!-- Written by \`npm run docs\` from scripts/pictures. -->
<title>${escapeXml(title)}</title>
<style>
text { font-family: -apple-system, 'Segoe UI', Helvetica, Arial, sans-serif }
${styleRules(light)}
@media (prefers-color-scheme: dark) { ${styleRules(dark)} }
</style>
<marker id="head" markerWidth="6" markerHeight="6" refX="5" refY="3" orient="auto"><path class="muted" d="M0 0 6 3 0 6z"/></marker>
${[box(0, 0, pictureWidth, height, 'paper', 8), ...shapes].join('\n')}
</svg>
`
}

export function box(x: number, y: number, width: number, height: number, colour: Colour, radius = 4): string {
  return `<rect class="${colour}" x="${x}" y="${y}" width="${width}" height="${height}" rx="${radius}"/>`
}

export function text(
  x: number,
  y: number,
  value: string,
  { colour = 'ink', size = 14, anchor = 'start', weight = 400 }: TextStyle = {},
): string {
  return `<text class="${colour}" x="${x}" y="${y}" font-size="${size}" font-weight="${weight}" text-anchor="${anchor}">${escapeXml(value)}</text>`
}

export function arrow(path: string): string {
  return `<path class="line" d="${path}" marker-end="url(#head)"/>`
}
