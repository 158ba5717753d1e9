// Gives each cell of a change list its column's name, which scheduled.css shows where the rows are stacked.
addEventListener("DOMContentLoaded", () => {
    const names = [...document.querySelectorAll("#result_list thead th")].map((heading) => heading.textContent.trim());
    for (const row of document.querySelectorAll("#result_list tbody tr")) {
        for (const cell of [...row.cells].slice(row.querySelector(".action-checkbox") ? 2 : 1)) {
            cell.dataset.label = names[cell.cellIndex];
        }
    }
});
