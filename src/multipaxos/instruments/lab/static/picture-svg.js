// A picture of the page as a file of its own: what the stylesheets say of it is written into it.
//
// As attributes, which every program that reads SVG understands, and only where they change
// something.

import { domNode, domSvg } from "./dom.js";

const PICTURE_SCALE = 2; // pixels of a PNG for each of the screen's
const PICTURE_PIXELS_MAX = 16000; // along a side of a PNG; browsers make none that are much larger
const PICTURE_INHERITED = [
  "fill", "fill-opacity", "stroke", "stroke-width", "stroke-dasharray", "stroke-linecap",
  "stroke-linejoin", "stroke-opacity", "font-family", "font-size", "font-style", "font-weight",
  "font-variant-numeric", "letter-spacing", "text-anchor", "paint-order", "visibility",
];
const PICTURE_OWN = new Map([
  ["opacity", "1"], ["dominant-baseline", "auto"], ["text-decoration-line", "none"],
]);
const PICTURE_PAGE_ONLY = /^(class|style|tabindex|role|focusable|data-.*|aria-.*)$/;

/** Return *svg*, an element of the page, as the text of an SVG file, called *title*. */
export function pictureSvg(svg, title) {
  const copy = svg.cloneNode(true);
  const { width, height } = svg.getBoundingClientRect();
  pictureInline(svg, copy, null);
  copy.setAttribute("width", String(Math.ceil(width)));
  copy.setAttribute("height", String(Math.ceil(height)));
  if (!copy.hasAttribute("viewBox")) {
    copy.setAttribute("viewBox", `0 0 ${Math.ceil(width)} ${Math.ceil(height)}`);
  }
  copy.prepend(domSvg("title", { text: title }), picturePaper(svg, width, height));
  return pictureWritable(new XMLSerializer().serializeToString(copy));
}

/** Take out what no XML file may hold: a value of a hostile trace may have such characters. */
function pictureWritable(text) {
  const unwritable = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]/g;
  return text.toWellFormed().replace(unwritable, "\ufffd");
}

/** Write into *copy*, and all in it, how *original* looks; *above* is how what is around it looks. */
function pictureInline(original, copy, above) {
  const style = getComputedStyle(original);
  if (style.display === "none" && copy instanceof SVGGraphicsElement) {
    copy.remove();
    return;
  }
  const children = [...copy.children];
  for (const { name } of [...copy.attributes]) {
    if (PICTURE_PAGE_ONLY.test(name)) copy.removeAttribute(name);
  }
  for (const name of PICTURE_INHERITED) {
    const value = style.getPropertyValue(name);
    copy.removeAttribute(name);
    if (value && value !== above?.getPropertyValue(name)) copy.setAttribute(name, value);
  }
  for (const [name, usual] of PICTURE_OWN) {
    const value = style.getPropertyValue(name);
    copy.removeAttribute(name);
    if (value && value !== usual) copy.setAttribute(name.replace(/-line$/, ""), value);
  }
  children.forEach((child, place) => pictureInline(original.children[place], child, style));
}

/** Return a sheet in the colour that is behind *svg*: a picture in the dark needs it. */
function picturePaper(svg, width, height) {
  const own = svg.hasAttribute("viewBox") ? svg.viewBox.baseVal : null;
  const box = own ?? { x: 0, y: 0, width, height };
  const fill = getComputedStyle(document.documentElement).getPropertyValue("--paper").trim() || "#ffffff";
  // Where the picture's proportions are not the box's, the sheet is seen beyond it.
  const sheet = { x: box.x - box.width, y: box.y - box.height, width: 3 * box.width, height: 3 * box.height };
  return domSvg("rect", { ...sheet, fill, stroke: "none" });
}

/** Return the SVG *text* as a PNG, as a blob. */
export async function picturePng(text) {
  const image = new Image();
  image.src = URL.createObjectURL(new Blob([text], { type: "image/svg+xml" }));
  try {
    await image.decode();
    const scale = Math.min(PICTURE_SCALE, PICTURE_PIXELS_MAX / Math.max(image.width, image.height));
    const canvas = domNode("canvas", { width: Math.round(image.width * scale), height: Math.round(image.height * scale) });
    canvas.getContext("2d").drawImage(image, 0, 0, canvas.width, canvas.height);
    return await new Promise((resolve, reject) => {
      canvas.toBlob((blob) => {
        if (blob) resolve(blob);
        else reject(new Error("The browser makes no PNG of this picture. Save it as SVG."));
      });
    });
  } finally {
    URL.revokeObjectURL(image.src);
  }
}
