module seatrial

go 1.22
